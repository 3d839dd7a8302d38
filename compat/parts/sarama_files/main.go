// Produces and consumes with sarama's default settings until SIGTERM, and fails if the application sees any error.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/IBM/sarama"
)

const (
	topic       = "orders"
	reportEvery = 200
	drainTime   = 2 * time.Minute
)

var (
	failures atomic.Int64
	// Values are strings.
	acknowledged, consumed sync.Map
)

func fail(source string, err error) {
	failures.Add(1)
	log.Printf("ERROR %s: %v", source, err)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// Changes only what is reported to the application, and where a new group starts.
func config() *sarama.Config {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Consumer.Return.Errors = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	return config
}

func message(prefix string, number int) *sarama.ProducerMessage {
	value := sarama.StringEncoder(prefix + strconv.Itoa(number))
	return &sarama.ProducerMessage{Topic: topic, Key: value, Value: value}
}

func acknowledge(message *sarama.ProducerMessage) {
	acknowledged.Store(string(message.Value.(sarama.StringEncoder)), true)
}

func produceInTurn(running context.Context, brokers []string) {
	producer := must(sarama.NewSyncProducer(brokers, config()))
	defer producer.Close()
	for number := 1; running.Err() == nil; number++ {
		sent := message("sync-", number)
		if _, _, err := producer.SendMessage(sent); err != nil {
			fail("SyncProducer", err)
		} else {
			acknowledge(sent)
		}
		if number%reportEvery == 0 {
			log.Print("progress")
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func producePipelined(running context.Context, brokers []string) {
	producer := must(sarama.NewAsyncProducer(brokers, config()))
	var results sync.WaitGroup
	results.Go(func() {
		for sent := range producer.Successes() {
			acknowledge(sent)
		}
	})
	results.Go(func() {
		for err := range producer.Errors() {
			fail("AsyncProducer", err)
		}
	})
	for number := 1; running.Err() == nil; number++ {
		producer.Input() <- message("async-", number)
		time.Sleep(5 * time.Millisecond)
	}
	producer.AsyncClose()
	results.Wait()
}

type handler struct{}

func (handler) Setup(sarama.ConsumerGroupSession) error {
	log.Print("joined")
	return nil
}

func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		consumed.Store(string(message.Value), true)
		session.MarkMessage(message, "")
	}
	return nil
}

func consume(brokers []string) {
	group := must(sarama.NewConsumerGroup(brokers, "billing", config()))
	go func() {
		for err := range group.Errors() {
			fail("ConsumerGroup", err)
		}
	}()
	for {
		if err := group.Consume(context.Background(), []string{topic}, handler{}); err != nil {
			fail("Consume", err)
			time.Sleep(time.Second)
		}
	}
}

func unconsumed() (count int) {
	for value := range acknowledged.Range {
		if _, found := consumed.Load(value); !found {
			count++
		}
	}
	return count
}

func main() {
	log.SetFlags(log.Lmicroseconds)
	sarama.Logger = log.Default()
	brokers := strings.Split(os.Args[1], ",")
	running, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	go consume(brokers)
	var producers sync.WaitGroup
	producers.Go(func() { produceInTurn(running, brokers) })
	producers.Go(func() { producePipelined(running, brokers) })
	producers.Wait()
	for deadline := time.Now().Add(drainTime); unconsumed() > 0 && time.Now().Before(deadline); {
		time.Sleep(100 * time.Millisecond)
	}
	if errors, missing := failures.Load(), unconsumed(); errors > 0 || missing > 0 {
		log.Fatalf("%d errors, and %d acknowledged records were not consumed", errors, missing)
	}
}
