"""A test runner that writes the ids of the tests that have passed to a file."""

import json
import os
import unittest
from pathlib import Path

from django.test.runner import DiscoverRunner


class RecordingResult(unittest.TextTestResult):
    def startTestRun(self):  # noqa: N802
        self.passed = []

    def addSuccess(self, test):  # noqa: N802
        super().addSuccess(test)
        self.passed.append(test.id())

    def stopTestRun(self):  # noqa: N802
        Path(os.environ["SUITE_PASSED"]).write_text(json.dumps(self.passed))


class RecordingRunner(DiscoverRunner):
    def get_resultclass(self):
        return RecordingResult
