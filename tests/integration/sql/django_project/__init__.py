"""A Django project with one application, which `test_django.py` runs in other processes."""
