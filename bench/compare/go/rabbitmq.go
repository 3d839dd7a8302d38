// RabbitMQ quorum queues, with publisher confirms. Reading removes the records.

package main

import (
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"
)

type rabbitConnection struct {
	*amqp.Connection
	publisher *amqp.Channel
}

func dialRabbit(j *job, _ int) (connection, error) {
	c, err := amqp.Dial("amqp://" + j.fields["addresses"])
	if err != nil {
		return nil, err
	}
	publisher, err := c.Channel()
	if err != nil {
		return nil, err
	}
	return rabbitConnection{c, publisher}, publisher.Confirm(false)
}

func (c rabbitConnection) leader(string) (int, error) { return 0, nil }
func (c rabbitConnection) close()                     { c.Close() }

func (c rabbitConnection) withChannel(use func(*amqp.Channel) error) error {
	channel, err := c.Channel()
	if err != nil {
		return err
	}
	defer channel.Close()
	return use(channel)
}

func (c rabbitConnection) create(topic string) error {
	return c.withChannel(func(channel *amqp.Channel) error {
		_, err := channel.QueueDeclare(topic, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		return err
	})
}

func (c rabbitConnection) delete(topic string) error {
	return c.withChannel(func(channel *amqp.Channel) error {
		_, err := channel.QueueDelete(topic, false, false, false)
		return err
	})
}

func (c rabbitConnection) send(topic string, values [][]byte) (err error) {
	confirms := make([]*amqp.DeferredConfirmation, len(values))
	for n, value := range values {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: value}
		if confirms[n], err = c.publisher.PublishWithDeferredConfirm("", topic, false, false, message); err != nil {
			return err
		}
	}
	for _, confirm := range confirms {
		if !confirm.Wait() {
			return errors.New("a record was refused")
		}
	}
	return nil
}

func (c rabbitConnection) read(topic string, count int, visit func([]byte) error) error {
	return c.withChannel(func(channel *amqp.Channel) error {
		if err := channel.Qos(1000, 0, false); err != nil {
			return err
		}
		messages, err := channel.Consume(topic, "", false, false, false, false, nil)
		for ; count > 0 && err == nil; count-- {
			message := <-messages
			if err = visit(message.Body); err == nil && count%250 == 1 {
				err = message.Ack(true)
			}
		}
		return err
	})
}
