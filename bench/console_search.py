"""Measures the console's search through HTTP. Prints one JSON object.

python bench/console_search.py [--records N] [--partitions N] [--batch-records N] [--compression NAME]

A topic is filled with JSON records of about 100 bytes. Each search then reads all of them, newest first, with the
requests that the page's script makes. `cpu_s` and `peak_rss_mb` are those of the console's process, and
`probe_ms_max` is the longest that a request for `/healthz` had to wait meanwhile.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import sys
import time
from pathlib import Path

import httpx

import logcluster
from logcluster.testing import Cluster

RARE_EVERY = 100_000
SEARCHES = {
    "no_match": {"q": "no such text"},
    "rare_match": {"q": "REFUNDED"},
    "almost_every_record_matches": {"q": '"status":"shipped","note":"x'},
    "in_every_record_but_not_in_keys": {"q": "shipped", "in": "key"},
    "no_match_outside_ascii": {"q": "Müller"},
}


async def fill(bootstrap: str, options: argparse.Namespace) -> None:
    generator = random.Random(1)
    template = b'{"order":%d,"customer":"c-%d","total":%.2f,"status":"shipped","note":"%s"}'
    values = [
        template
        % (10**6 + n, generator.randrange(10**5), generator.uniform(1, 500), generator.randbytes(8).hex().encode())
        for n in range(RARE_EVERY)
    ]
    values[RARE_EVERY // 2] = values[0].replace(b"shipped", b"refunded")
    step = options.batch_records
    async with logcluster.connect(bootstrap) as client:
        await client.admin.create_topic("bench", partitions=options.partitions)
        async with client.producer(compression=options.compression) as producer:
            for number, first in enumerate(range(0, options.records, step)):
                batch = values[first % RARE_EVERY :][:step]
                await producer.send_many("bench", batch, partition=number % options.partitions)


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_rss_mb(pid: int) -> int:
    return round(int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6)


async def probe(http: httpx.AsyncClient, waits_s: list[float]) -> None:
    while True:
        began = time.perf_counter()
        await http.get("/healthz")
        waits_s.append(time.perf_counter() - began)
        await asyncio.sleep(0.05)


async def search(http: httpx.AsyncClient, pid: int, parameters: dict[str, str]) -> dict[str, float]:
    waits_s = [0.0]
    probing = asyncio.create_task(probe(http, waits_s))
    address, scanned, matches = str(httpx.URL("/topics/bench/messages/more", params=parameters)), 0, 0
    began, began_cpu_s = time.perf_counter(), cpu_s(pid)
    while address:
        step = (await http.get(address)).raise_for_status().json()
        if step["unread"]:
            sys.exit("some partitions could not be read")
        scanned, matches = scanned + step["scanned"], matches + step["html"].count("<tr>")
        address = step["next"] if step["left"] else ""
    seconds, spent_s = time.perf_counter() - began, cpu_s(pid) - began_cpu_s
    probing.cancel()
    return {
        "scanned": scanned,
        "matches": matches,
        "records_per_s": round(scanned / seconds),
        "cpu_s": round(spent_s, 2),
        "records_per_cpu_s": round(scanned / max(spent_s, 0.01)),
        "probe_ms_max": round(1000 * max(waits_s)),
        "peak_rss_mb": peak_rss_mb(pid),
    }


async def measure(options: argparse.Namespace) -> dict[str, object]:
    async with Cluster(options.brokers) as cluster:
        await fill(cluster.bootstrap, options)
        command = ["-m", "logcluster", "console", "--bootstrap", cluster.bootstrap, "--port", "0", "-o", "json"]
        console = await asyncio.create_subprocess_exec(sys.executable, *command, stdout=asyncio.subprocess.PIPE)
        assert console.stdout is not None
        try:
            url = json.loads(await console.stdout.readuntil(b"}"))["url"]
            async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=60) as http:
                (await http.get("/topics/bench/messages")).raise_for_status()
                await asyncio.sleep(3)  # the first visit makes the console compile its templates
                page = (await http.get("/topics/bench/messages")).raise_for_status()
                results: dict[str, object] = {
                    **vars(options),
                    "first_page_ms": round(page.elapsed.total_seconds() * 1000),
                    "idle_rss_mb": peak_rss_mb(console.pid),
                }
                for name, parameters in SEARCHES.items():
                    results[name] = await search(http, console.pid, parameters)
                return results
        finally:
            console.terminate()
            await console.communicate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=10_000_000)
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--batch-records", type=int, default=1_000)
    parser.add_argument("--compression", default="zstd")
    parser.add_argument("--brokers", type=int, default=1)
    print(json.dumps(asyncio.run(measure(parser.parse_args())), indent=2))


if __name__ == "__main__":
    main()
