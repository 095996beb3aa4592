"""The endpoints for operators: leaving, the members of the store, and metrics."""

import os

import pytest
from stage import FOLKMOOT, PATIENCE, harness, until

LEAVE = "/v1/agent/leave"
HEALTH = "/v1/operator/autopilot/health"
RAFT = "/v1/operator/raft/configuration"
KV_FLAGS = ["--kv-prefix=kv/", "--kv-writes"]


@pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)
def test_leave_withdraws_only_its_own_node_until_the_next_start(stage):
    stage.start_agent(*KV_FLAGS)
    stage.wait_for_node()
    stage.register(Name="web", Port=80)
    assert stage.api("/v1/catalog/register", {"Node": "db", "Address": "10.0.0.9"}).status == 200
    other = stage.api("/v1/session/create", {"Node": "db", "Checks": []}).body["ID"]
    own = stage.api("/v1/session/create", {"Checks": [], "Behavior": "delete"}).body["ID"]
    assert stage.api(f"/v1/kv/lock?acquire={own}", "held").body is True

    assert stage.api(LEAVE).status == 405
    assert stage.api(LEAVE, "").status == 200
    assert stage.agent.wait(PATIENCE) == 0
    assert stage.cli("get", "services/", "--prefix", "--keys-only").split() == ["services/default.nodes/db/catalog"]
    assert not stage.cli("get", "kv/lock")

    stage.start_agent(*KV_FLAGS)
    until(lambda: stage.cli("get", "services/default/web/", "--prefix"))
    assert [session["ID"] for session in stage.api("/v1/session/list").body] == [other]


def test_leave_needs_its_scope_and_reports_an_outage(stage):
    wide = "w" * 32
    leaver = "l" * 32
    file = stage.write("tokens", f"{wide} read session node:* register:* write:*\n{leaver} leave\n")
    stage.start_agent(f"--http-token-file={file}")
    stage.wait_for_node()
    assert stage.api(f"{LEAVE}?token={wide}", "").status == 403
    for path in HEALTH, RAFT, "/v1/agent/metrics":
        assert stage.api(f"{path}?token={leaver}").status == 403

    stage.store.kill()
    response = stage.api(f"{LEAVE}?token={leaver}", "")
    assert response.status == 500 and "may stay" in response.body
    assert stage.agent.wait(PATIENCE) == 0


def test_dev_refuses_to_leave_and_serves_metrics(stage):
    stage.store.kill()
    stage.store.program = [FOLKMOOT, "dev"]
    stage.store.launch(*stage.listen_flags)
    until(lambda: stage.api("/readyz").status == 200)

    assert stage.api(LEAVE, "").status == 400
    stage.register(Name="web", Port=80)
    assert "folkmoot_agent_local_services 1" in stage.api("/v1/agent/metrics?format=prometheus").body
    assert stage.api("/v1/agent/metrics").status == 501


@pytest.mark.parametrize("store", ["folkmoot", "etcd"])
def test_health_follows_the_members_of_the_store(stage, store):
    members = harness.start_all(stage.cluster(3, FOLKMOOT if store == "folkmoot" else os.environ["ETCD"]))
    stage.client[-1] = members[0].url
    stage.start_agent()
    assert "--endpoints" in stage.api(HEALTH).body
    assert {row["Node"] for row in stage.api(RAFT).body["Servers"]} == {member.name for member in members}
    stage.stop_agent()

    stage.client[-1] = ",".join(member.url for member in members)
    stage.start_agent()
    until(lambda: stage.api(HEALTH).status == 200)
    health = stage.api(HEALTH).body
    assert health["FailureTolerance"] == 1

    [leader] = [row["Name"] for row in health["Servers"] if row["Leader"]]
    follower = next(member for member in members if member.name != leader)
    follower.kill()
    response = stage.api(HEALTH)
    assert response.status == 429 and response.body["FailureTolerance"] == 0
    assert [row["Name"] for row in response.body["Servers"] if not row["Healthy"]] == [follower.name]
