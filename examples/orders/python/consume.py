import sys
from contextlib import suppress

from logcluster.sync import connect

with (
    suppress(KeyboardInterrupt),
    connect(sys.argv[1]) as client,
    client.consumer("orders", group="billing", start="earliest", value_type=dict) as orders,
):
    for record in orders:
        print(f"order {record.value['id']} for {record.value['customer']}")
