module mqttload

go 1.27.0
