package main

import (
	"context"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/rawkv"
)

type raw struct {
	connect func() *rawkv.Client
	first   *rawkv.Client
}

func newRaw(pd []string, v2 bool) keys {
	connect := func() *rawkv.Client {
		var options []rawkv.ClientOpt
		if v2 {
			options = append(options, rawkv.WithAPIVersion(kvrpcpb.APIVersion_V2), rawkv.WithKeyspace("DEFAULT"))
		}
		client, err := rawkv.NewClientWithOpts(context.Background(), pd, options...)
		must(err)
		return client
	}
	return raw{connect, connect()}
}

func (r raw) put(pairs [][2][]byte) {
	var names, values [][]byte
	for _, pair := range pairs {
		names, values = append(names, pair[0]), append(values, pair[1])
	}
	must(r.first.BatchPut(context.Background(), names, values))
}

func (r raw) count(answer map[string]any) {
	// Scan one page at a time.
	count := func(client *rawkv.Client) int {
		found, start := 0, []byte{}
		for {
			names, _, err := client.Scan(context.Background(), start, nil, page)
			must(err)
			found += len(names)
			if len(names) < page {
				return found
			}
			start = append(names[len(names)-1], 0)
		}
	}
	fresh := r.connect()
	answer["first"], answer["fresh"], answer["cached"] = count(r.first), count(fresh), count(fresh)
	sum, err := r.connect().Checksum(context.Background(), nil, nil)
	must(err)
	answer["checksum"] = sum.TotalKvs
}

func (r raw) remove(start, end []byte) {
	must(r.connect().DeleteRange(context.Background(), start, end))
}
