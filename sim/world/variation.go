package world

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Variation lists simulated times, in ascending order, at which all random streams of a world restart. Until the
// first one, the run is that of its seed. Each time seeds the streams, so a nanosecond more gives another run.
//
// A *Variation is a flag.Value, with texts such as "12.5s,1m3s".
type Variation []time.Duration

func (v Variation) String() string {
	var times []string
	for _, at := range v {
		times = append(times, at.String())
	}
	return strings.Join(times, ",")
}

// Set reads what String prints.
func (v *Variation) Set(text string) error {
	*v = nil
	for _, field := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' }) {
		at, err := time.ParseDuration(field)
		if err != nil {
			return fmt.Errorf("want times such as 12.5s,1m3s: %w", err)
		}
		*v = append(*v, at)
	}
	slices.Sort(*v)
	return nil
}

// varyStreams applies the times of the variation that have passed.
func (w *World) varyStreams() {
	for len(w.varyAt) > 0 && int64(w.varyAt[0]) <= w.Now {
		w.family.Vary(uint64(w.varyAt[0]))
		w.varyAt = w.varyAt[1:]
	}
}
