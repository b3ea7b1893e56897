package replica

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestActivityLogKeepsEachRangeWhateverTheSize(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		config := DefaultConfig(0)
		config.MaxLogged = rapid.IntRange(1, 200).Draw(t, "limit")
		offsets := rapid.SliceOfN(rapid.Uint64Range(0, 4<<40), 1, 8).Draw(t, "offsets")
		length := rapid.Uint64Range(1, 64*mib).Draw(t, "length")

		var log *logv1.ActivityLog
		for _, offset := range offsets {
			log = withRange(log, offset, length, config)
		}

		for _, offset := range offsets {
			if !isLogged(log, offset, length) || !isValidLog(log) {
				t.Fatalf("the log lacks the range at %d, or has %d bytes", offset, len(log.Bitmap))
			}
		}
	})
}

// A mirror takes over the log of its writer, and could not read a label with larger regions again.
func TestLogWithTheLargestRegionsStaysValid(t *testing.T) {
	log := &logv1.ActivityLog{RegionBytes: maxRegionBytes, Bitmap: bytes.Repeat([]byte{0xfe}, maxRegions/8)}

	if next := withRange(log, 0, 1, DefaultConfig(0)); !isValidLog(next) {
		t.Errorf("the regions have %d bytes", next.RegionBytes)
	}
}

// startScatteredPair returns a pair with the real limit of the log, and as many regions as a volume of 64 GiB has.
func startScatteredPair(t *testing.T) *pair {
	config := smallConfig
	config.MaxLogged = DefaultConfig(0).MaxLogged
	config.Run = maxRun
	p := newPair(t, config, strings.Repeat("o", maxRegions*int(config.Region)))
	p.start()
	p.forgetCounts()
	return p
}

// scatter writes at random places for some simulated seconds, and returns the number of writes.
func (p *pair) scatter(seconds, writesPerSecond int) int {
	random := rand.New(rand.NewPCG(1, 2))
	for range seconds * int(second/tick) {
		for range writesPerSecond / int(second/tick) {
			p.write(random.IntN(int(p.config.Size)), "n")
		}
		p.step()
	}
	return seconds * writesPerSecond
}

func TestScatteredWritesRarelyStoreTheLabel(t *testing.T) {
	p := startScatteredPair(t)

	writes := p.scatter(30, 700) // the most that a disk with syncs of 2 ms would take, if each had a new region

	if stores := max(p.own.stores, p.mirror.stores); stores > writes/10 {
		t.Errorf("a copy has stored its label %d times for %d writes", stores, writes)
	}
}

func TestRegionsAreSmallAgainAfterScatteredWrites(t *testing.T) {
	p := startScatteredPair(t)
	p.scatter(2, 700)
	for range 15 {
		p.write(0, "n")
		p.run(second)
	}
	p.crash()
	p.forgetCounts()

	p.start()

	if p.mirror.read != int(p.config.Region) {
		t.Errorf("the mirror has read %d bytes, want one region", p.mirror.read)
	}
}

// Each copy must log a range before it changes it. Then any crash leaves differences only where the next session looks.
func TestCopiesAreEqualAfterCrashesWhileRegionsMerge(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		const size = 128
		config := smallConfig
		config.MaxLogged = rapid.IntRange(1, 8).Draw(r, "limit")
		p := newPair(t, config, strings.Repeat("o", size))
		p.start()

		value := byte('A')
		r.Repeat(map[string]func(*rapid.T){
			"write": func(r *rapid.T) {
				value = 'A' + (value+1)%26
				offset := rapid.IntRange(0, size-1).Draw(r, "offset")
				p.write(offset, string(value)) // the mirror gets it with the next action
			},
			"wait": func(r *rapid.T) { p.run(rapid.Int64Range(1, 6).Draw(r, "seconds") * second) },
			"crash": func(r *rapid.T) {
				p.crash()
				if rapid.Bool().Draw(r, "failover") {
					p.promote()
				}
				p.start()
				p.awaitInSync()

				if !bytes.Equal(p.own.data, p.mirror.data) {
					r.Fatalf("the writer has %q and the mirror %q", p.own.data, p.mirror.data)
				}
			},
			"": func(r *rapid.T) {
				if len(p.own.unlogged)+len(p.mirror.unlogged) > 0 {
					r.Fatalf("the writer has changed %v before its log, and the mirror %v", p.own.unlogged, p.mirror.unlogged)
				}
			},
		})
	})
}
