"""The settings for Django's `runtests.py`."""

import os

DATABASES = {alias: {"ENGINE": os.environ["SUITE_ENGINE"]} for alias in ("default", "other")}
SECRET_KEY = "only for tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
USE_TZ = False
TEST_RUNNER = "suite_runner.RecordingRunner"
if os.environ["SUITE_SERIES"] == "5.2":
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
