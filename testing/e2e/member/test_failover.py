"""A killed leader is replaced without an election timeout. The simulator's profile `failover` covers the timing."""

import pytest
from harness import form_cluster, until


@pytest.mark.parametrize("count, scheme", [(3, "http:"), (3, "https:"), (5, "http:")])
def test_a_killed_leader_is_replaced_without_an_election_timeout(site, count, scheme):
    members = leader, *followers = site.cluster(count)
    tls = ["--peer-auto-tls"] if scheme == "https:" else []
    for member in members:
        member.peer = member.peer.replace("http:", scheme)
    for member in form_cluster(members):
        # Only the first member's election timer can run out. Long turns keep a stalled process from splitting the vote.
        timers = [] if member is leader else ["--election-timeout=50000", "--heartbeat-interval=2000"]
        member.launch(*tls, *timers)
    for member in members:
        member.ready()
        until(lambda: member.log.read_text().count("established TCP streaming connection") >= count - 1)
    for member in followers:
        until(lambda: member.put("before", "1"))
    leader.kill()
    for member in followers:
        until(lambda: member.put("after", "2"), 40)
        assert len(until(member.keys)) == 2
    logs = "".join(member.log.read_text() for member in followers)
    assert "the leader is down" in logs and "no message from a leader" not in logs
