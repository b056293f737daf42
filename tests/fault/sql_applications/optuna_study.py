"""Optuna: four processes share one study. Prints a line for each trial, and then their number."""

import os
import sys
from concurrent.futures import ProcessPoolExecutor

import optuna

URL = os.environ["DATABASE_URL"]
WORKERS = 4


def objective(trial):
    return (trial.suggest_float("x", -10, 10) - 2) ** 2 + trial.suggest_int("y", 0, 5)


def work(trials):
    study = optuna.load_study(study_name="study", storage=URL)
    study.optimize(objective, n_trials=trials, callbacks=[lambda *_: os.write(1, b"step\n")])


if __name__ == "__main__":
    optuna.logging.set_verbosity(optuna.logging.WARNING)
    study = optuna.create_study(study_name="study", storage=URL)
    with ProcessPoolExecutor(WORKERS) as pool:
        list(pool.map(work, [int(sys.argv[1]) // WORKERS] * WORKERS))
    print(len(study.get_trials(states=[optuna.trial.TrialState.COMPLETE])))
