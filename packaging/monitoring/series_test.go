package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
)

// collected returns a fake Prometheus storage with one sample per minute, starting at time 0. Each
// line of text holds a series and its values in promtool's notation, such as up{instance="a"} 1x60
// 0x60. An underscore stands for a missing sample.
func collected(t *testing.T, text string) storage.Queryable {
	t.Helper()
	var all list
	for line := range strings.Lines(text) {
		if strings.TrimSpace(line) == "" {
			continue
		}
		name, values, err := parser.NewParser(parser.Options{}).ParseSeriesDesc(strings.TrimSpace(line))
		require.NoError(t, err, line)
		chunk := chunkenc.NewXORChunk()
		samples, err := chunk.Appender()
		require.NoError(t, err)
		for minute, v := range values {
			if !v.Omitted {
				samples.Append(0, int64(minute)*60_000, v.Value)
			}
		}
		all = append(all, &storage.SeriesEntry{Lset: name, SampleIteratorFn: chunk.Iterator})
	}
	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{
		SelectMockFunction: func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
			return &found{SeriesSet: storage.EmptySeriesSet(), list: slices.DeleteFunc(slices.Clone(all), func(s storage.Series) bool {
				return slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Labels().Get(m.Name)) })
			})}
		},
	}}
}

type list []storage.Series

// found is a storage.SeriesSet that iterates over a list of series.
type found struct {
	list
	storage.SeriesSet // without errors or warnings
	next              int
}

func (f *found) Next() bool         { f.next++; return f.next <= len(f.list) }
func (f *found) At() storage.Series { return f.list[f.next-1] }
