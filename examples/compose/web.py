"""A web application in a container of its own, which calls the class on the nodes."""

import os

from flask import Flask
from visits import Visits

import replog.blocking

# compose.yml sets the endpoints, and REPLOG_CERTIFICATES, which the client reads by itself.
client = replog.blocking.ReplogClient(os.environ["REPLOG_ENDPOINTS"].split(","))
visits = Visits()  # only identifies the methods to call
app = Flask(__name__)


@app.post("/<title>")
def visit(title: str) -> dict[str, int]:
    return {"visits": client.call(visits.add, title)}


@app.get("/")
def overview() -> dict[str, int]:
    return client.read(visits.all)
