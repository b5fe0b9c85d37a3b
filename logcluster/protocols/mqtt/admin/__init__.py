"""What operators see and change of MQTT sessions and retained messages."""
