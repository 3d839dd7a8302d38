// Drives NATS. ../src/driver/mod.rs defines the protocol and the load.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	headerBytes   = 16
	fillerOffsets = 1 << 20
	timeout       = 60 * time.Second
)

var (
	pool = make([]byte, 2*fillerOffsets)
	ctx  = context.Background()
)

type job struct {
	fields map[string]string
	origin time.Time
}

func main() {
	// Keeps the collector from taking CPU time from the servers.
	debug.SetGCPercent(800)
	rand.New(rand.NewSource(1)).Read(pool)
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == "github.com/nats-io/nats.go" {
			fmt.Println(strings.Split(module.Path, "/")[2], module.Version)
		}
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		j := job{map[string]string{}, time.Now()}
		for _, word := range strings.Fields(input.Text()) {
			name, value, _ := strings.Cut(word, "=")
			j.fields[name] = value
		}
		if err := j.run(); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
		}
	}
}

func (j *job) number(name string) int {
	number, _ := strconv.Atoi(j.fields[name])
	return number
}

func (j *job) topic(n int) string { return j.fields["prefix"] + strconv.Itoa(n) }

func (j *job) now() int64 { return time.Since(j.origin).Microseconds() + 1 }

func reply(numbers ...int64) { fmt.Println(strings.Trim(fmt.Sprint(numbers), "[]")) }

func filler(lane, sequence uint32, size int) []byte {
	return pool[(lane*7919+sequence*1031)%fillerOffsets:][:size-headerBytes]
}

// each runs task(0) to task(count-1), at most limit at a time.
func each(count, limit int, task func(int) error) error {
	group, failed := errgroup.WithContext(ctx)
	group.SetLimit(limit)
	for n := 0; n < count && failed.Err() == nil; n++ {
		group.Go(func() error { return task(n) })
	}
	return group.Wait()
}

func (j *job) run() error {
	c, err := dial(j, 0)
	if err != nil {
		return err
	}
	defer c.close()
	var result []int64
	switch topics := j.number("topics"); j.fields["do"] {
	case "create":
		err = each(topics, 16, func(n int) error { return c.create(j.topic(n)) })
	case "delete":
		err = each(topics, 16, func(n int) error { return c.delete(j.topic(n)) })
	case "produce":
		result, err = j.produce(c)
	case "read":
		counts, first := strings.Split(j.fields["counts"], ","), sync.OnceValue(j.now)
		err = each(topics, 8, func(n int) error {
			count, _ := strconv.Atoi(counts[n])
			return j.verify(c, n, count, func(int64) { first() })
		})
		result = []int64{j.now() - first()}
	default:
		err = errors.New("unknown command")
	}
	if err == nil {
		reply(result...)
	}
	return err
}

func (j *job) verify(c *connection, topic, count int, delivered func(sent int64)) error {
	expected, size := make([]uint32, j.number("lanes")), j.number("bytes")
	return c.read(j.topic(topic), count, func(value []byte) error {
		if len(value) != size {
			return errors.New("a record has the wrong size")
		}
		lane, sequence := binary.BigEndian.Uint32(value), binary.BigEndian.Uint32(value[4:])
		if int(lane) >= len(expected) || sequence != expected[lane] ||
			!bytes.Equal(value[headerBytes:], filler(lane, sequence, size)) {
			return errors.New("a record is corrupt or out of sequence")
		}
		expected[lane]++
		delivered(int64(binary.BigEndian.Uint64(value[8:])))
		return nil
	})
}

// writer returns a function that sends a lane's next records to one topic, using values as buffers.
func writer(c *connection, lane uint32, topic string, acknowledged *int64) func([][]byte, int64) error {
	var sequence uint32
	return func(values [][]byte, sent int64) error {
		for _, value := range values {
			binary.BigEndian.PutUint32(value, lane)
			binary.BigEndian.PutUint32(value[4:], sequence)
			binary.BigEndian.PutUint64(value[8:], uint64(sent))
			copy(value[headerBytes:], filler(lane, sequence, len(value)))
			sequence++
		}
		atomic.AddInt64(acknowledged, int64(len(values)))
		return c.send(topic, values)
	}
}

func (j *job) produce(control *connection) ([]int64, error) {
	lanes, batch, batches, size := j.number("lanes"), j.number("batch"), j.number("batches"), j.number("bytes")
	period, micros := int64(j.number("period")), int64(j.number("micros"))
	var connections []*connection
	for n := range j.number("connections") {
		// A NATS client picks any server, which forwards to the leader. Spare it that hop where possible.
		leader, _ := control.leader(j.topic(n % j.number("topics")))
		c, err := dial(j, leader)
		if err != nil {
			return nil, err
		}
		defer c.close()
		connections = append(connections, c)
	}
	counts := make([]int64, j.number("topics"))
	writers := make([][]func([][]byte, int64) error, lanes)
	err := each(lanes, lanes, func(lane int) (err error) {
		for n := lane % len(counts); n < len(counts) && err == nil; n += lanes {
			write := writer(connections[lane%len(connections)], uint32(lane), j.topic(n), &counts[n])
			writers[lane] = append(writers[lane], write)
			err = write([][]byte{make([]byte, size)}, 0)
		}
		return err
	})
	leader, leaderErr := control.leader(j.topic(0))
	if err = errors.Join(err, leaderErr); err != nil {
		return nil, err
	}
	reply(int64(leader))
	j.origin = time.Now()
	var follower errgroup.Group
	var deliveries []int64
	if period > 0 {
		follower.Go(func() error {
			return j.verify(control, 0, lanes*(1+batches*batch), func(sent int64) {
				if sent > 0 {
					deliveries = append(deliveries, sent, j.now())
				}
			})
		})
	}
	samples := make([][]int64, lanes)
	err = each(lanes, lanes, func(lane int) (err error) {
		values := slices.Collect(slices.Chunk(make([]byte, batch*size), size))
		for turn := 0; turn < batches && j.now() < micros && err == nil; turn++ {
			sent, due := j.now(), int64(turn*lanes+lane+1)*period
			if due > sent {
				time.Sleep(time.Duration(due-sent) * time.Microsecond)
				sent = j.now()
			} else if period > 0 {
				sent = due
			}
			err = writers[lane][turn%len(writers[lane])](values, sent)
			samples[lane] = append(samples[lane], sent, j.now())
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	reply(counts...)
	if err = follower.Wait(); period > 0 {
		return deliveries, err
	}
	return slices.Concat(samples...), nil
}
