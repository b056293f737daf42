#!/bin/sh
# `replog compose` for a checkout that is not installed. cluster/README.md is the guide, and --help lists the commands.
# Run it where you run Compose. It follows .env, override files and the COMPOSE_* variables.
set -eu

checkout=$(cd "$(dirname "$(readlink -f "$0" 2>/dev/null || echo "$0")")/.." && pwd)
start='import sys; sys.path.insert(0, sys.argv[1]); from replog.deploy.script import main; main(*sys.argv[2:])'

if python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
    exec python3 -BP -c "$start" "$checkout" host "$0" "$checkout" "$@"
fi

# Without such a Python, the program runs in a container, and this shell runs its commands: see replog/deploy/relay.py.
setting() { # NAME: its value in the shell, or else in .env
    printenv "$1" || sed -En "s/^ *(export +)?$1 *= *[\"']?([^\"'[:space:]]*).*/\2/p" .env 2>/dev/null | tail -n 1
}
image=$(setting REPLOG_IMAGE)
docker image inspect "${image:=replog-node}" >/dev/null 2>&1 || image=$(setting REPLOG_BASE_IMAGE)

container=
scratch=$(mktemp -d)
trap 'rm -r "$scratch"; [ -z "$container" ] || docker rm --force --volumes "$container" >/dev/null' EXIT
# Backup keys pass through the container's output, so it has no log.
container=$(docker create --interactive --network none --log-driver none --user 0 --entrypoint python3 \
    "${image:-python:3.14-slim}" -BP -c "$start" /tmp container "$0" "$checkout" "$@")
docker cp "$checkout/replog" "$container:/tmp/replog" >/dev/null
mkfifo "$scratch/requests" "$scratch/responses"
newline='
'
exec 3>&1 4<&0
# Ctrl-C must not close the connection, because the program then cleans up and says what is unfinished.
$(command -v setsid) docker start --attach --interactive "$container" >"$scratch/requests" <"$scratch/responses" &
interrupted=
trap 'interrupted=yes; docker kill --signal INT "$container" >/dev/null 2>&1' HUP INT TERM
set +e
while IFS= read -r request || { [ -n "$interrupted" ] && interrupted= request=; }; do
    eval "$request"
done <"$scratch/requests" >"$scratch/responses"
wait $!
