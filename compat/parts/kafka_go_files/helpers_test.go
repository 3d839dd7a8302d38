// What the scenarios share. `Run.env` in part.py describes the variables.

package compat

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"strconv"
	"testing"
	"time"

	"github.com/segmentio/kafka-go"
)

// Each test has its own process, and so its own deadline, topic and group.
var (
	ctx, _  = context.WithTimeout(context.Background(), 2*time.Minute)
	address = os.Getenv("BOOTSTRAP")
	client  = &kafka.Client{Addr: kafka.TCP(address)}
	topic   = fmt.Sprint("kafka-go-", time.Now().UnixNano())
	group   = topic
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func eventually(holds func() bool) {
	for !holds() {
		check(ctx.Err())
		time.Sleep(100 * time.Millisecond)
	}
}

func numbers(from, end int) (list []int) {
	for n := from; n < end; n++ {
		list = append(list, n)
	}
	return list
}

func tryCreate(partitions int) error {
	topics := []kafka.TopicConfig{{Topic: topic, NumPartitions: partitions, ReplicationFactor: 1}}
	return must(client.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: topics})).Errors[topic]
}

func create(partitions int) {
	check(tryCreate(partitions))
	eventually(func() bool { return partitionCount() == partitions })
}

func partitionCount() int {
	return len(must(client.Metadata(ctx, &kafka.MetadataRequest{Topics: []string{topic}})).Topics[0].Partitions)
}

// write spreads the messages over the partitions in turn.
func write(codec kafka.Compression, messages []kafka.Message) {
	writer := kafka.Writer{Addr: client.Addr, Topic: topic, Compression: codec, RequiredAcks: kafka.RequireAll}
	check(writer.WriteMessages(ctx, messages...))
	check(writer.Close())
}

func numbered(from, end int) (messages []kafka.Message) {
	for _, n := range numbers(from, end) {
		messages = append(messages, kafka.Message{Value: []byte(strconv.Itoa(n))})
	}
	return messages
}

// reader joins a group. Without a name, it reads partition 0.
func reader(group string) *kafka.Reader {
	return kafka.NewReader(kafka.ReaderConfig{
		Brokers:           []string{address},
		Topic:             topic,
		GroupID:           group,
		MaxWait:           2 * time.Second,
		HeartbeatInterval: 300 * time.Millisecond,
		ErrorLogger:       log.Default(),
	})
}

// read returns the next values. A member of a group commits each.
func read(from *kafka.Reader, count int) (values []int) {
	for range count {
		values = append(values, must(strconv.Atoi(string(must(from.ReadMessage(ctx)).Value))))
	}
	return values
}

func awaitMembers(count int) {
	eventually(func() bool {
		reply, err := client.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{group}})
		return err == nil && reply.Groups[0].GroupState == "Stable" && len(reply.Groups[0].Members) == count
	})
}

func assignedPartitions() (count int) {
	reply := must(client.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{group}}))
	for _, member := range reply.Groups[0].Members {
		for _, assigned := range member.MemberAssignments.Topics {
			count += len(assigned.Partitions)
		}
	}
	return count
}

func committed() int64 {
	request := kafka.OffsetFetchRequest{GroupID: group, Topics: map[string][]int{topic: {0}}}
	reply := must(client.OffsetFetch(ctx, &request))
	check(reply.Error)
	return reply.Topics[topic][0].CommittedOffset
}
