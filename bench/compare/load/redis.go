package main

import (
	"errors"

	"github.com/redis/go-redis/v9"
)

const redisPipeline = 1024

// redisStream sends all waiting records as one pipeline, which ends with one WAIT.
type redisStream struct {
	target
	primary *redis.Client
	waiting chan []byte
}

func openRedis(t target) driver {
	primary := redis.NewClient(&redis.Options{
		Addr: t.addresses[0], PoolSize: 1, MaxRetries: -1, ReadTimeout: patience, WriteBufferSize: 256 << 10,
	})
	retry(func() error {
		followers, err := primary.Do(ctx, "WAIT", replicas-1, 100).Int()
		return errors.Join(err, replicated(1+followers))
	})
	r := &redisStream{t, primary, make(chan []byte, 2*redisPipeline)}
	go r.write()
	return r
}

func (r *redisStream) write() {
	for value := range r.waiting {
		pipeline := r.primary.Pipeline()
		pipeline.Do(ctx, "XADD", r.name, "*", "v", value)
		for len(r.waiting) > 0 && pipeline.Len() < redisPipeline {
			pipeline.Do(ctx, "XADD", r.name, "*", "v", <-r.waiting)
		}
		records := pipeline.Len()
		// Without a timeout, it returns only when both replicas have confirmed.
		pipeline.Do(ctx, "WAIT", replicas-1, 0)
		if r.fsync {
			// Without the WAIT before it, this takes until the replicas' next report, once a second.
			pipeline.Do(ctx, "WAITAOF", 1, replicas-1, 0)
		}
		must(pipeline.Exec(ctx))
		r.acknowledged(records)
	}
}

func (r *redisStream) window(int) int    { return cap(r.waiting) }
func (r *redisStream) send(value []byte) { r.waiting <- value }
func (r *redisStream) count() int64      { return must(r.primary.XLen(ctx, r.name).Result()) }
func (r *redisStream) delete()           { check(r.primary.Del(ctx, r.name).Err()) }
