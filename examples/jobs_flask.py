"""A job queue and a lock shared by three Flask servers. A job is redelivered if its server dies.

With replog installed:

    pip install flask
    all="n1=127.0.0.1:7001 n2=127.0.0.1:7002 n3=127.0.0.1:7003"
    for i in 1 2 3; do python jobs_flask.py n$i 800$i $all & done
    curl -X POST http://127.0.0.1:8001/mails/ann    # any server may send the mail
    curl -X POST http://127.0.0.1:8002/report       # runs on one server at a time
"""

import sys
import threading
import time

from flask import Flask

import replog.blocking
from replog.objects import Queue

name, port, *members = sys.argv[1:]
addresses = dict(member.split("=") for member in members)
mails = Queue[str]()
cluster = replog.ClusterConfig(cluster_id="jobs", initial_members=addresses)
# `insecure` lets every process on this machine in. In production, pass `certificates` instead.
config = replog.NodeConfig(node_id=name, data_dir=name, bind_address=addresses[name], insecure=True)
app = Flask(__name__)


@app.post("/mails/<to>")
def mail(to: str) -> str:
    return f"job {node.call(mails.put, to)}\n"


@app.post("/report")
def report() -> tuple[str, int]:
    try:
        with node.lock("report", timeout=0) as lease:
            time.sleep(2)  # do the work here
            return f"written by {name}, with token {lease.token}\n", 200
    except TimeoutError:
        return "another server is writing it\n", 409


def send_mails() -> None:
    while True:
        try:
            with node.job(mails, ttl=10) as job:
                print(f"{name} sends a mail to {job.item}, attempt {job.attempt}", flush=True)
        except replog.NodeStopped:
            return
        except Exception:  # the job is retried later; the worker continues with the next one
            app.logger.exception("a job failed")


with replog.blocking.Node(cluster, config, mails) as node:
    threading.Thread(target=send_mails).start()
    app.run(port=int(port))
