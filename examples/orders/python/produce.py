import sys

from logcluster.sync import connect

with connect(sys.argv[1]) as client, client.producer(value_type=dict, key_type=str) as producer:
    for number in range(10):
        customer = f"customer-{number % 3}"
        producer.send("orders", {"id": number, "customer": customer}, key=customer)
