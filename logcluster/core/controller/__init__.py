"""The decisions of the active controller about brokers, topics and leaders. Start reading at `controller.py`."""
