// kafka-go implements the protocol twice: Client and Writer use recent versions, Conn and Reader old ones.

package compat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"
)

func TestTopicIsCreatedGrownAndDeleted(t *testing.T) {
	create(2)
	equal(t, errors.Is(tryCreate(2), kafka.TopicAlreadyExists), true)
	grow := kafka.CreatePartitionsRequest{Topics: []kafka.TopicPartitionsConfig{{Name: topic, Count: 3}}}
	check(must(client.CreatePartitions(ctx, &grow)).Errors[topic])
	eventually(func() bool { return partitionCount() == 3 })
	check(must(client.DeleteTopics(ctx, &kafka.DeleteTopicsRequest{Topics: []string{topic}})).Errors[topic])
	eventually(func() bool { return partitionCount() == 0 })
}

func TestSettingIsAlteredAndDescribed(t *testing.T) {
	create(1)
	alter := kafka.IncrementalAlterConfigsRequest{Resources: []kafka.IncrementalAlterConfigsRequestResource{{
		ResourceType: kafka.ResourceTypeTopic,
		ResourceName: topic,
		Configs:      []kafka.IncrementalAlterConfigsRequestConfig{{Name: "retention.ms", Value: "3600000"}},
	}}}
	check(must(client.IncrementalAlterConfigs(ctx, &alter)).Resources[0].Error)
	describe := kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{
		{ResourceType: kafka.ResourceTypeTopic, ResourceName: topic, ConfigNames: []string{"retention.ms"}},
	}}
	eventually(func() bool {
		return must(client.DescribeConfigs(ctx, &describe)).Resources[0].ConfigEntries[0].ConfigValue == "3600000"
	})
}

func TestRecordsSurviveEachCodec(t *testing.T) {
	create(1)
	now := time.Now()
	twice := []kafka.Header{{Key: "h", Value: []byte("1")}, {Key: "h", Value: []byte("2")}}
	messages := []kafka.Message{
		{Key: []byte("k"), Value: bytes.Repeat([]byte{0xff}, 100_000), Headers: twice, Time: now},
		{Key: []byte("tombstone"), Time: now.Add(-time.Second)},
		{Value: []byte("no key"), Time: now},
	}
	from := reader("")
	for batch, codec := range []kafka.Compression{0, kafka.Gzip, kafka.Snappy, kafka.Lz4, kafka.Zstd} {
		write(codec, messages)
		for index, want := range messages {
			got := must(from.ReadMessage(ctx))
			equal(t, int(got.Offset), batch*len(messages)+index)
			equal(t, got.Time.UnixMilli(), want.Time.UnixMilli())
			equal(t, []any{got.Key, got.Value, got.Headers}, []any{want.Key, want.Value, want.Headers})
		}
	}
	// Only Client tells a tombstone from an empty value.
	fetch := kafka.FetchRequest{Topic: topic, MinBytes: 1, MaxBytes: 1 << 20, MaxWait: time.Second}
	records := must(client.Fetch(ctx, &fetch)).Records
	for _, want := range messages {
		equal(t, must(records.ReadRecord()).Value == nil, want.Value == nil)
	}
}

func TestConnCreatesWritesReadsAndDeletes(t *testing.T) {
	admin := must(kafka.DialContext(ctx, "tcp", address))
	check(admin.CreateTopics(kafka.TopicConfig{Topic: topic, NumPartitions: 1, ReplicationFactor: 1}))
	conn := must(kafka.DialLeader(ctx, "tcp", address, topic, 0))
	eventually(func() bool { _, err := conn.ReadLastOffset(); return err == nil })
	must(conn.WriteMessages(numbered(0, 3)...))
	must(conn.WriteCompressedMessages(kafka.Snappy.Codec(), numbered(3, 6)...))
	equal(t, must(conn.ReadLastOffset()), 6)
	must(conn.Seek(4, kafka.SeekAbsolute))
	equal(t, string(must(conn.ReadMessage(1<<20)).Value), "4")
	check(admin.DeleteTopics(topic))
}

// Writer's default is acks=0.
func TestDefaultWriterCreatesTopic(t *testing.T) {
	writer := kafka.Writer{Addr: client.Addr, Topic: topic, AllowAutoTopicCreation: true}
	eventually(func() bool { return writer.WriteMessages(ctx, numbered(0, 8)...) == nil })
	check(writer.Close())
	equal(t, read(reader(""), 2), []int{0, 4})
}

func TestGroupRebalancesOnJoinAndLeave(t *testing.T) {
	create(4)
	first := reader(group)
	awaitMembers(1)
	second := reader(group)
	awaitMembers(2)
	write(0, numbered(0, 4))
	values := append(read(first, 2), read(second, 2)...)
	check(second.Close())
	awaitMembers(1)
	write(0, numbered(4, 8))
	values = append(values, read(first, 4)...)
	slices.Sort(values)
	equal(t, values, numbers(0, 8))
}

func TestCommitIsResumedAndDeleted(t *testing.T) {
	create(1)
	write(kafka.Lz4, numbered(0, 10))
	for _, from := range []int{0, 5} {
		member := reader(group)
		equal(t, read(member, 5), numbers(from, from+5))
		check(member.Close())
		equal(t, committed(), int64(from+5))
	}
	check(must(client.DeleteGroups(ctx, &kafka.DeleteGroupsRequest{GroupIDs: []string{group}})).Errors[group])
	equal(t, committed(), -1)
}

func TestSeekByTimeLooksInsideBatch(t *testing.T) {
	create(1)
	messages, start := numbered(0, 10), time.Now().Add(-time.Minute)
	for n := range messages {
		messages[n].Time = start.Add(time.Duration(n) * time.Second)
	}
	write(kafka.Zstd, messages)
	from := reader("")
	check(from.SetOffsetAt(ctx, start.Add(6500*time.Millisecond)))
	equal(t, must(from.ReadLag(ctx)), 3)
	equal(t, read(from, 3), []int{7, 8, 9})
}

func TestSaslNeedsTheRightPassword(t *testing.T) {
	address, user, right := os.Getenv("SASL_BOOTSTRAP"), os.Getenv("SASL_USER"), os.Getenv("SASL_PASSWORD")
	mechanisms := func(password string) []sasl.Mechanism {
		return []sasl.Mechanism{
			plain.Mechanism{Username: user, Password: password},
			must(scram.Mechanism(scram.SHA256, user, password)),
			must(scram.Mechanism(scram.SHA512, user, password)),
		}
	}
	for _, mechanism := range mechanisms("wrong") {
		_, err := (&kafka.Dialer{SASLMechanism: mechanism}).DialContext(ctx, "tcp", address)
		equal(t, errors.Is(err, kafka.SASLAuthenticationFailed), true)
	}
	for _, mechanism := range mechanisms(right) {
		must(must((&kafka.Dialer{SASLMechanism: mechanism}).DialContext(ctx, "tcp", address)).Brokers())
		client := kafka.Client{Addr: kafka.TCP(address), Transport: &kafka.Transport{SASL: mechanism}}
		must(client.Metadata(ctx, &kafka.MetadataRequest{}))
	}
}

func TestGroupFollowsSplitAndMerge(t *testing.T) {
	const keys = 16
	malachi := func(input string, arguments ...string) {
		command := exec.CommandContext(ctx, os.Getenv("BINARY"), arguments...)
		command.Stdin, command.Stderr = strings.NewReader(input), os.Stderr
		check(command.Run())
	}
	byKey := func(values []int) []int {
		slices.SortStableFunc(values, func(a, b int) int { return a%keys - b%keys })
		return values
	}
	malachi("", "topic", "create", topic)
	member := reader(group)
	writeAndRead := func(from int, codec string) {
		lines := ""
		for _, n := range numbers(from, from+100) {
			lines += fmt.Sprintf("key-%d\t%d\n", n%keys, n)
		}
		malachi(lines, "produce", topic, "--format", "kv", "--compression", codec)
		equal(t, byKey(read(member, 100)), byKey(numbers(from, from+100)))
	}
	writeAndRead(0, "zstd")
	malachi("", "range", "split", topic, "0", "--yes")
	// Reader repeats the records that it holds during any rebalance. Its own counter of rebalances will not do,
	// because that includes the fetch error of the split.
	eventually(func() bool { return assignedPartitions() == 2 })
	writeAndRead(100, "lz4")
	malachi("", "range", "merge", topic, "1", "2")
	writeAndRead(200, "none")
	equal(t, partitionCount(), 2)
	equal(t, byKey(read(reader(group+"-replay"), 300)), byKey(numbers(0, 300)))
}
