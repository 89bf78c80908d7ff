"""The examples of the README."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from servers import Server, eventually
from test_threads import in_line, info

from lockfence import Lockfence, NoQuorum

README = Path(__file__).resolve().parents[1] / "README.md"


def test_the_examples_run_in_the_order_of_the_page(start: Callable[..., Server]) -> None:
    data, *quorum = (start() for _ in range(4))
    program = "\n".join(re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL))
    program = program.replace("port=7379", f"port={data.port}")
    program = program.replace("(7380, 7381, 7382)", str([server.port for server in quorum]))
    program += "test_a_late_write()\nprint(connection.execute('SELECT balance FROM accounts').fetchall())"
    result = subprocess.run([sys.executable, "-c", program], cwd=README.parent, capture_output=True, text=True)
    assert (result.stdout, result.stderr) == ("250\n300\n[-30, 30]\n[(250,)]\n", "")
    assert data.client().mget("{acct:42}:balance", "acct:42:balance") == [b"300", b"250"]


def test_a_wait_behind_a_local_waiter_is_in_the_requests_trace(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    spans, reader, tracing = InMemorySpanExporter(), InMemoryMetricReader(), TracerProvider()
    tracing.add_span_processor(SimpleSpanProcessor(spans))
    monkeypatch.setattr("opentelemetry.trace.get_tracer", tracing.get_tracer)
    monkeypatch.setattr("opentelemetry.metrics.get_meter", MeterProvider([reader]).get_meter)
    code = re.findall(r"## Traces and metrics.*?```python\n(.*?)```", README.read_text(), re.DOTALL)[0]
    example: dict[str, Any] = {"redis": redis, "Lockfence": Lockfence}
    exec(code.replace("port=7379", f"port={server.port}"), example)
    locks, name = example["locks"], "lock:{acct:traced}"

    def serve(request: str) -> None:
        with tracing.get_tracer("test").start_as_current_span(request), locks.lock(name):
            pass

    with ThreadPoolExecutor(2) as threads, Lockfence(server.client()).lock(name):
        threads.submit(serve, "first")
        eventually(lambda: info(server, name)["waiters"])
        threads.submit(serve, "second")
        eventually(lambda: in_line(locks, name))
        queued = time.time_ns()
        time.sleep(0.1)
    server.client().set("traced", "data")
    with pytest.raises(NoQuorum):
        locks.lock("traced").acquire()

    *served, failed = spans.get_finished_spans()
    (request,) = [span for span in served if span.name == "second"]
    (wait,) = [span for span in served if span.parent == request.context]
    assert wait.name == "lock wait" and wait.status.is_ok and not failed.status.is_ok
    assert wait.end_time - wait.start_time >= 100_000_000 and request.start_time <= wait.start_time
    assert wait.end_time >= queued + 100_000_000
    (metric,) = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    assert (metric.name, metric.unit) == ("lock.duration", "s")
    assert [(point.attributes, point.count) for point in metric.data.data_points] == [
        ({"phase": "wait", "outcome": "granted", "kind": "acct"}, 2),
        ({"phase": "hold", "outcome": "released", "kind": "acct"}, 2),
        ({"phase": "wait", "outcome": "failed", "kind": "other"}, 1),
    ]
