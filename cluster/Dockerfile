# A node, with your code from the directory `app` and the packages in app/requirements.txt, if those exist.
# Build from the root of the checkout:
#
#     docker build -f cluster/Dockerfile -t replog .
#
# BASE_IMAGE: any image with Python 3.11 or newer as `python3`, with its `venv` module.
# replog's own dependencies must have the hashes in cluster/requirements/. Without a package index, put all wheels into
# cluster/wheels/ (see there); then nothing is downloaded.
ARG BASE_IMAGE=python:3.14-slim

# Separates the application from its requirements and from replog, so that a change of its code installs nothing.
FROM ${BASE_IMAGE} AS sources
COPY . /build
RUN mkdir -p /build/app /requirements && mv /build/app /app && chmod -R a+rX,go-w /app && cd /app \
 && find . -type f \( -name '*.txt' -o -name '*.whl' \) -exec cp --parents -t /requirements {} +

FROM ${BASE_IMAGE} AS build
COPY --from=sources /build /build
RUN export PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 \
 && cd /build/cluster \
 && if ls wheels/*.whl >/dev/null 2>&1; then index="--no-index --find-links wheels"; else index=""; fi \
 && python3 -m venv /opt/replog && python3 -m venv --without-pip /opt/builder \
 && pip=/opt/replog/bin/pip && builder="--python /opt/builder/bin/python" \
 && $pip $builder install --no-compile $index --require-hashes -r requirements/build.txt \
 && $pip install $index --require-hashes -r requirements/image.txt \
 && $pip $builder wheel --no-index --no-deps --no-build-isolation --wheel-dir /build/own /build \
 && $pip install --no-index --no-deps /build/own/*.whl \
 && rm -r /opt/builder \
 && cp /build/replog/deploy/page_proxy.py /opt/replog/ \
 && cp /build/replog/server/healthcheck.py /opt/replog/ # run as a file, it does not import all of replog every few seconds
COPY --from=sources /requirements /app
RUN [ -e /app/requirements.txt ] || exit 0; export PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 \
 && if ls /build/cluster/wheels/*.whl >/dev/null 2>&1; then export PIP_NO_INDEX=1 PIP_FIND_LINKS=/build/cluster/wheels; fi \
 && cd /app && /opt/replog/bin/pip install -r requirements.txt && /opt/replog/bin/pip check

# Few instructions: on some machines each of them takes seconds.
FROM ${BASE_IMAGE}
# Python's images have no bytecode, so each health check would compile the modules that it imports.
RUN groupadd --gid 10001 replog \
 && useradd --uid 10001 --gid replog --no-create-home --home-dir /var/lib/replog --shell /usr/sbin/nologin replog \
 && install -d -o replog -g replog -m 0700 /var/lib/replog \
 && python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=2)"
COPY --from=build /opt/replog /opt/replog
ENV PATH=/opt/replog/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    REPLOG_DATA_DIR=/var/lib/replog REPLOG_BIND_ADDRESS=0.0.0.0:7000 \
    REPLOG_ENDPOINTS=127.0.0.1:7000
WORKDIR /opt/app
USER replog
VOLUME /var/lib/replog
EXPOSE 7000
ENTRYPOINT ["replog"]
CMD ["serve"]
COPY --from=sources /app /opt/app
