"""MQTT devices that speak the protocol to the brokers' listeners, and the rules that judge what they saw."""
