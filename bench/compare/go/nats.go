// NATS JetStream, with one file stream per topic.

package main

import (
	"encoding/hex"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// A connection is safe for concurrent use.
type connection struct {
	jetstream.JetStream
	replicas int
	tuning   string
	// Whether servers may be starting or killed. The client leaves it to the application to resend.
	faults bool
}

func dial(j *job, node int) (*connection, error) {
	addresses, faults, limit := j.fields["addresses"], j.fields["faults"] == "true", timeout
	if faults {
		limit = 250 * time.Millisecond
	}
	servers := strings.Split(addresses, ",")
	servers[0], servers[node] = servers[node], servers[0]
	c, err := nats.Connect(strings.Join(servers, ","), nats.DontRandomize(),
		nats.ReconnectWait(50*time.Millisecond))
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(c, jetstream.WithDefaultTimeout(limit), jetstream.WithPublishAsyncTimeout(timeout))
	return &connection{js, len(servers), j.fields["tuning"], faults}, err
}

func (c *connection) delete(topic string) error { return c.DeleteStream(ctx, topic) }
func (c *connection) close()                    { c.Conn().Close() }

func (c *connection) create(topic string) error {
	_, err := c.CreateStream(ctx, jetstream.StreamConfig{
		Name:               topic,
		Replicas:           c.replicas,
		AllowAtomicPublish: c.tuning == "atomic",
		AllowBatchPublish:  c.tuning == "fast",
	})
	return err
}

func (c *connection) leader(topic string) (int, error) {
	if c.replicas == 1 {
		return 0, nil
	}
	stream, err := c.Stream(ctx, topic)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimPrefix(stream.CachedInfo().Cluster.Leader, "n"))
}

// send returns when every value is acknowledged.
func (c *connection) send(topic string, values [][]byte) (err error) {
	switch {
	case c.faults:
		id := jetstream.WithMsgID(hex.EncodeToString(values[0][:headerBytes]))
		for start := time.Now(); time.Since(start) < timeout; time.Sleep(10 * time.Millisecond) {
			if _, err = c.Publish(ctx, topic, values[0], id, jetstream.WithRetryAttempts(0)); err == nil {
				break
			}
		}
	case len(values) == 1:
		_, err = c.Publish(ctx, topic, values[0], jetstream.WithRetryAttempts(100))
	case c.tuning == "atomic":
		messages := make([]*nats.Msg, len(values))
		for n, value := range values {
			messages[n] = &nats.Msg{Subject: topic, Data: value}
		}
		_, err = jetstreamext.PublishMsgBatch(ctx, c, messages, jetstreamext.BatchFlowControl{AckTimeout: timeout})
	case c.tuning == "fast":
		err = c.sendFast(topic, values)
	default:
		err = c.sendAsync(topic, values)
	}
	return err
}

func (c *connection) sendFast(topic string, values [][]byte) error {
	publisher, err := jetstreamext.NewFastPublisher(c)
	for ; err == nil && len(values) > 1; values = values[1:] {
		_, err = publisher.Add(topic, values[0])
	}
	if err == nil {
		_, err = publisher.Commit(ctx, topic, values[0])
	}
	return err
}

func (c *connection) sendAsync(topic string, values [][]byte) (err error) {
	acks := make([]jetstream.PubAckFuture, len(values))
	for n, value := range values {
		if acks[n], err = c.PublishAsync(topic, value); err != nil {
			return err
		}
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			return err
		}
	}
	return nil
}

// read passes the topic's first count values to visit.
func (c *connection) read(topic string, count int, visit func([]byte) error) error {
	consumer, err := c.OrderedConsumer(ctx, topic, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	consuming, err := consumer.Consume(func(message jetstream.Msg) {
		if count--; count >= 0 {
			if err := visit(message.Data()); err != nil || count == 0 {
				count = 0
				done <- err
			}
		}
	}, jetstream.PullMaxMessages(4000))
	if err != nil {
		return err
	}
	defer consuming.Stop()
	select {
	case err := <-done:
		return err
	case <-time.After(timeout):
		return nats.ErrTimeout
	}
}
