package sim

import (
	"strings"
	"testing"
)

// seedTapes returns the fuzzer's initial corpus.
func seedTapes() (list [][]byte) {
	for seed := range uint64(12) {
		r := chance{seed}.newStream("tape")
		b := make([]byte, 60*(1+seed%4))
		for i := range b {
			b[i] = byte(r.IntN(256))
		}
		list = append(list, b)
	}
	return list
}

// FuzzChoices checks that no input breaks a promise. A failure is printed as a transcript, for
// blixard-sim run, shrink and show.
//
//	go test ./sim -run=- -fuzz=FuzzChoices -fuzzminimizetime=1x
//
// Without the last flag, Go spends a minute on minimising each new input. blixard-sim shrink does
// that better.
func FuzzChoices(f *testing.F) {
	if *oneSeed != 0 {
		f.Skip("a child")
	}
	for _, b := range seedTapes() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		cfg := FromBytes(b)
		cfg.Mutant = *planted
		r := Run(cfg)
		if r.Failure == nil {
			return
		}
		var text strings.Builder
		r.Report(&text, gitCommit())
		t.Errorf("%s\nas a transcript:\n%s", text.String(), Transcript{Config: cfg, Breaks: r.Failure.Promise})
	})
}

// A tape yields an ordinary transcript, with many different faults.
func TestTapeYieldsValidTranscript(t *testing.T) {
	if *oneSeed != 0 {
		t.Skip("a child")
	}
	seen := map[string]bool{}
	for i, b := range seedTapes() {
		cfg := FromBytes(b)
		text := Transcript{Config: cfg}.String()
		back, err := ParseTranscript(text)
		if err != nil {
			t.Fatalf("%v:\n%s", err, text)
		}
		r, again := Run(cfg), Run(back.Config)
		if r.Hash != again.Hash {
			t.Errorf("tape %d: its transcript is another world:\n%s", i, text)
		}
		for name := range r.Faults {
			seen[name] = true
		}
		for verb := range r.Judged {
			seen[verb] = true
		}
		if len(cfg.Script) < len(b)/20 {
			t.Errorf("tape %d: only %d steps of %d bytes", i, len(cfg.Script), len(b))
		}
	}
	if len(seen) < 40 {
		t.Errorf("little happens: %v", seen)
	}
	// FromBytes must terminate for inputs of any length.
	for n := range 200 {
		FromBytes(make([]byte, n))
		FromBytes([]byte(strings.Repeat("\xff", n)))
	}
}
