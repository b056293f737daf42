"""A Django database backend for the SQL service: `ENGINE = "replog.django"`.

Django loads these modules by itself, so a program imports nothing from them.
"""
