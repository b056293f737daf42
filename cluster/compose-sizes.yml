# node4 and node5 of docker-compose.yml extend one of these, selected by REPLOG_NODES, which compose.sh records in .env.
# As members they are in no profile, so that `up`, `stop` and `down` cannot miss them.
services:
  nodes-3:
    profiles: ["five"]
  nodes-5: {}
