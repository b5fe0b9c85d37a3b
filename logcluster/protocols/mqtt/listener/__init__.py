"""The listener for MQTT 3.1.1 and 5, over TCP and WebSocket. Sessions are behind `protocols.mqtt.ports`.

Events only record what has happened and wake their connection. All work is done in `MqttConnection.serve`, which the
scheduler calls at most once per turn of the event loop.
"""
