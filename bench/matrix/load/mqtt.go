package main

import (
	"sync"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
)

// quiet is how long a session must deliver nothing to count as empty.
const quiet = time.Second

// mqtt uses QoS 1, and for each name a topic and a persistent session that subscribes to it.
type mqtt struct{ access }

func mqttActions(a access) actions {
	m := mqtt{a}
	return actions{"create": m.create, "count": m.count, "delete": m.delete, "write": m.write, "call": m.call, "work": m.work}
}

func completed(token paho.Token) {
	token.Wait()
	check(token.Error())
}

// connect resumes the session if there is a handler, and otherwise starts a clean one.
func (m mqtt) connect(id string, handler paho.MessageHandler) paho.Client {
	options := paho.NewClientOptions().AddBroker(m.Addresses[0]).SetTLSConfig(m.tls())
	options.SetUsername(m.User).SetPassword(m.Password).SetClientID(id)
	options.SetCleanSession(handler == nil).SetDefaultPublishHandler(handler).SetAutoAckDisabled(true)
	client := paho.NewClient(options.SetConnectionLostHandler(func(_ paho.Client, err error) { check(err) }))
	completed(client.Connect())
	return client
}

func disconnect(client paho.Client) { client.Disconnect(uint(time.Minute.Milliseconds())) }

func (m mqtt) create(s *step) {
	client := m.connect(s.Name, func(paho.Client, paho.Message) {})
	completed(client.Subscribe(s.Name, 1, nil))
	disconnect(client)
}

func (m mqtt) delete(s *step) { disconnect(m.connect(s.Name, nil)) }

// count consumes the session's messages, because MQTT has no other way to count them.
func (m mqtt) count(s *step) {
	defer disconnect(m.connect(s.Name, func(_ paho.Client, message paho.Message) {
		message.Ack()
		s.add(1)
	}))
	for earlier, last := int64(0), time.Now(); time.Since(last) < quiet; time.Sleep(quiet / 50) {
		if now := s.count.Load(); now > earlier {
			earlier, last = now, time.Now()
		}
	}
}

func (m mqtt) write(s *step) {
	client := m.connect(s.Name+"-publisher", nil)
	defer disconnect(client)
	pipeline(s, func() paho.Token { return client.Publish(s.Name, 1, false, s.value()) }, completed)
}

func (m mqtt) call(s *step) {
	client := m.connect(s.Name+"-publisher", nil)
	defer disconnect(client)
	s.repeat(func() { completed(client.Publish(s.Name, 1, false, s.value())) })
}

func (m mqtt) work(s *step) {
	var over sync.WaitGroup
	over.Add(1)
	more := true
	defer disconnect(m.connect(s.Name, func(_ paho.Client, message paho.Message) {
		if more {
			message.Ack()
			if more = s.add(1); !more {
				over.Done()
			}
		}
	}))
	over.Wait()
}
