"""Property tests do not depend on what earlier tests have left running."""

import random
from concurrent.futures import ThreadPoolExecutor

from hypothesis import given, settings
from hypothesis import strategies as st


def meanwhile_a_client_retries(number):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(random.random).result()  # the jitter of its backoff
    return number


@settings(max_examples=3)
@given(st.integers(0, 9).map(meanwhile_a_client_retries))
def test_a_thread_that_draws_a_random_number_fails_no_property(number):
    assert 0 <= number <= 9
