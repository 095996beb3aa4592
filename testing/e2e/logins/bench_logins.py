"""Measures the p99 of puts with and without a flood of forged tokens, in alternating rounds on one member.

Each forgery names a known key, so it costs the member a signature check.
"""

import asyncio
import http.client
import json
import multiprocessing
import os
import statistics
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from harness import Site, b64
from issuer import Issuer, Key, log_in, start

ROUNDS = 5
ROUND_SECONDS = 3
CONNECTIONS = 900
RAMP_UP_SECONDS = 1
PUT_PAUSE_SECONDS = 0.001


def flood(endpoint, token, refusals):
    """Repeats a login on many connections, from before one round until after it."""
    # A real attacker has its own machine.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    body = json.dumps({"name": "k8s", "password": token})
    request = f"POST /v3/auth/authenticate HTTP/1.1\r\nHost: {endpoint}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    end = time.monotonic() + ROUND_SECONDS + 2 * RAMP_UP_SECONDS

    async def repeat():
        reader, writer = await asyncio.open_connection(*endpoint.split(":"))
        while time.monotonic() < end:
            writer.write(request.encode())
            response = await reader.readuntil(b"}")
            assert b"signature" in response or b"too many" in response, response
            refusals.value += 1

    async def repeat_on_all():
        await asyncio.gather(*(repeat() for _ in range(CONNECTIONS)))

    asyncio.run(repeat_on_all())


def p99_of_puts_ms(member, login):
    connection = http.client.HTTPConnection(member.endpoint)
    body = json.dumps({"key": b64("shop/a"), "value": b64("v" * 256)}).encode()
    latencies = []
    end = time.monotonic() + ROUND_SECONDS
    while (started := time.monotonic()) < end:
        connection.request("POST", "/v3/kv/put", body, {"Authorization": login})
        assert b"revision" in connection.getresponse().read()
        latencies.append(time.monotonic() - started)
        time.sleep(PUT_PAUSE_SECONDS)
    return 1000 * statistics.quantiles(latencies, n=100)[-1]


def compare(member, login, forged):
    quiet = []
    flooded = []
    rates = []
    for _ in range(ROUNDS):
        quiet.append(p99_of_puts_ms(member, login))
        refusals = multiprocessing.Value("i", lock=False)
        attacker = multiprocessing.Process(target=flood, args=(member.endpoint, forged, refusals), daemon=True)
        attacker.start()
        time.sleep(RAMP_UP_SECONDS)
        before = refusals.value
        flooded.append(p99_of_puts_ms(member, login))
        rates.append((refusals.value - before) / ROUND_SECONDS)
        attacker.join()
        assert attacker.exitcode == 0

    quiet_ms = statistics.median(quiet)
    flooded_ms = statistics.median(flooded)
    rate = statistics.median(rates)
    return f"p99 {quiet_ms:.2f} ms, and {flooded_ms:.2f} ms at {rate:.0f} forgeries/s: {flooded_ms / quiet_ms:.2f} times"


def main():
    with Site() as site:
        issuer = Issuer(site)
        # The most common algorithm, and the most expensive one.
        issuer.keys = [Key("common", "RS256"), Key("expensive", "ES512")]
        [member] = start(site, issuer.settings())
        login = log_in(member, issuer.token())
        for key in issuer.keys:
            forged = issuer.token(key, sign=lambda message, key=key: key.sign(message + b"."))
            print(f"{key.algorithm}: {compare(member, login, forged)}", flush=True)


if __name__ == "__main__":
    main()
