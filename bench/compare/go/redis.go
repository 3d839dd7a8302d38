// Redis streams. A batch is a pipeline of XADD commands.

package main

import "github.com/redis/go-redis/v9"

// The client has no multiplexing: its pool opens one socket for each batch in flight.
type redisConnection struct{ *redis.Client }

func dialRedis(j *job, _ int) (connection, error) {
	options := redis.Options{Addr: j.fields["addresses"], ReadTimeout: timeout, MaxRetries: -1}
	return redisConnection{redis.NewClient(&options)}, nil
}

func (c redisConnection) create(string) error        { return c.Ping(ctx).Err() }
func (c redisConnection) delete(topic string) error  { return c.Del(ctx, topic).Err() }
func (c redisConnection) leader(string) (int, error) { return 0, nil }
func (c redisConnection) close()                     { c.Close() }

func (c redisConnection) send(topic string, values [][]byte) error {
	pipeline := c.Pipeline()
	for _, value := range values {
		pipeline.XAdd(ctx, &redis.XAddArgs{Stream: topic, Values: []any{"v", value}})
	}
	_, err := pipeline.Exec(ctx)
	return err
}

func (c redisConnection) read(topic string, count int, visit func([]byte) error) error {
	var value []byte
	for last := "0"; count > 0; {
		request := redis.XReadArgs{Streams: []string{topic, last}, Count: 1000, Block: timeout}
		streams, err := c.XRead(ctx, &request).Result()
		if err != nil {
			return err
		}
		for _, message := range streams[0].Messages {
			value = append(value[:0], message.Values["v"].(string)...)
			if err := visit(value); err != nil {
				return err
			}
			last = message.ID
			count--
		}
	}
	return nil
}
