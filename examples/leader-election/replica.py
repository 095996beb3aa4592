"""A replica of the job, in Python: ``replica.py ENDPOINTS NAME``.

One replica is the leader and does the job: it writes the next report number at regular intervals. Each write
is a transaction guarded by the leadership, so the store rejects it if another replica has become leader.
"""

import asyncio
import sys

import folkmoot

ELECTION = "example/report/leader"
LAST = "example/report/last"


async def job(client: folkmoot.Client, name: str, leadership: folkmoot.Leadership) -> None:
    """Write consecutive report numbers until the leadership is lost."""
    while True:
        last = await client.get(LAST)
        number = int(last.value.split()[0]) + 1 if last else 1
        await leadership.txn().put(LAST, f"{number} {name} {leadership.token}").commit()
        print(f"report {number} token={leadership.token}", flush=True)
        await asyncio.sleep(0.2)


async def main(endpoints: str, name: str) -> None:
    """Campaign again whenever the leadership is lost."""
    async with folkmoot.Client(endpoints) as client:
        while True:
            token = None
            try:
                async with client.session(ttl=5) as session:
                    print(f"waiting {name}", flush=True)
                    async with session.election(ELECTION).campaign(name) as leadership:
                        token = leadership.token
                        print(f"leading token={token}", flush=True)
                        try:
                            await job(client, name, leadership)
                        except folkmoot.DeadlineExceeded:
                            # A call times out if the process is paused meanwhile. The loss of the leadership
                            # takes precedence.
                            leadership.check()
                            raise
            except (folkmoot.SessionLost, folkmoot.NotLeader) as error:
                # Another replica may be the leader by now. Campaign again with a new session.
                print(f"rejected token={token} {error}", flush=True)


asyncio.run(main(*sys.argv[1:3]))
