"""Flask-SQLAlchemy. It uses the database as it is imported, so before gunicorn forks."""

import os

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE_URL"]
db = SQLAlchemy(app)


class Note(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    earlier = db.Column(db.Integer)


with app.app_context():
    db.create_all()


@app.post("/notes")
def add_note():
    db.session.add(note := Note(earlier=db.session.query(Note).count()))
    db.session.commit()
    return {"id": note.id}
