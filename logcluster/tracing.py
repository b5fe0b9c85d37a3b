"""OpenTelemetry tracing for consumers. Requires `pip install 'logcluster[traces]'`.

```python
async for record in consumer:
    with logcluster.tracing.processing(record):
        ...  # part of the trace in which the record was sent
```

With `logcluster.connect(..., traces=True)`, producers add the trace context to records, and the `process` methods of
consumers and queues create these spans automatically.
"""

from logcluster.client.tracing import context_of, processing

__all__ = ["context_of", "processing"]
