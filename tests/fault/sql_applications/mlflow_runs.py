"""MLflow's tracking store and migrations. Prints a line for each run, and then their number."""

import os
import sys

from mlflow import MlflowClient

client = MlflowClient(os.environ["DATABASE_URL"])
experiment = client.create_experiment("experiment")
for number in range(int(sys.argv[1])):
    run = client.create_run(experiment, tags={"kind": "Test"}).info.run_id
    client.log_param(run, "number", number)
    for step in range(3):
        client.log_metric(run, "loss", 1 / (step + 1), step=step)
    client.set_terminated(run)
    print("step", flush=True)
assert not client.search_runs([experiment], "tags.kind LIKE 'te%'")
print(len(client.search_runs([experiment], "metrics.loss < 0.5 AND tags.kind LIKE 'Te%'")))
