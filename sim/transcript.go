package sim

import (
	"fmt"
	"reflect"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/fieldtext"
)

// A Transcript is a run as a script, in which only small delays are random. Each fault and client
// operation is a line, and any line can be removed. The transcript of a seed (see [Record])
// reproduces that seed's run.
//
//	# A title.
//	world seed=4711 servers=3 hosts=1
//	settings lease_ms=9000
//	mix latency=2ms safety=1m0s clients=2
//	breaks never two instances
//	12.5s (Call c1 Create vm3 vcpus=2)
//	13s (Isolate n2 40s)
//	13.2s (Drop n1>n3)
//
// Omitted values mean production defaults and no faults. Breaks is the promise that the run broke
// when it was found or, with a mutant, must break.
type Transcript struct {
	Title  []string
	Config Config // its Script is the steps
	Breaks string
}

func (t Transcript) String() string {
	var b strings.Builder
	for _, line := range t.Title {
		fmt.Fprintf(&b, "# %s\n", line)
	}

	writeLine := func(keyword string, pairs []string) {
		if len(pairs) > 0 {
			fmt.Fprintf(&b, "%s %s\n", keyword, strings.Join(pairs, " "))
		}
	}
	c := t.Config
	c.setDefaults()
	leftOut := []string{"Until", "UntilEvent", "Record", "ConvergenceTimeout", "Profile"}
	writeLine("world", fieldtext.FromStruct(c, Config{Tick: standardTick}, leftOut...))
	writeLine("settings", fieldtext.FromMessage(c.Settings, StandardSettings()))
	writeLine("mix", fieldtext.FromStruct(*c.Mix, CalmMix()))
	if len(c.Varied) > 0 {
		writeLine("varied", []string{c.Varied.String()})
	}
	if t.Breaks != "" {
		writeLine("breaks", []string{t.Breaks})
	}

	for _, step := range c.Script {
		fmt.Fprintln(&b, step)
	}
	return b.String()
}

// StandardSettings returns the defaults of production.
func StandardSettings() *logv1.Settings {
	s, err := record.SettingsWithDefaults(nil)
	if err != nil {
		panic("sim: " + err.Error())
	}
	return s
}

// ParseTranscript reads what Transcript prints.
func ParseTranscript(text string) (Transcript, error) {
	mix := CalmMix()
	t := Transcript{Config: Config{Settings: StandardSettings(), Mix: &mix, Script: []fault.Step{}}}
	for i, line := range strings.Split(text, "\n") {
		if err := t.parseLine(strings.TrimSpace(line)); err != nil {
			return t, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	t.Config.setDefaults()
	return t, nil
}

func (t *Transcript) parseLine(line string) error {
	first, rest, _ := strings.Cut(line, " ")
	switch first {
	case "":
		return nil
	case "#":
		t.Title = append(t.Title, rest)
		return nil
	case "world":
		return fieldtext.SetStruct(&t.Config, strings.Fields(rest))
	case "settings":
		return fieldtext.SetMessage(t.Config.Settings, strings.Fields(rest))
	case "mix":
		return fieldtext.SetStruct(t.Config.Mix, strings.Fields(rest))
	case "varied":
		return t.Config.Varied.Set(rest)
	case "breaks":
		t.Breaks = rest
		return nil
	}

	at, err := time.ParseDuration(first)
	if err != nil {
		return fmt.Errorf("want world, settings, mix, varied, breaks, or a time and what happened: %w", err)
	}
	f, err := fault.Parse(rest)
	if err != nil {
		return err
	}
	t.Config.Script = append(t.Config.Script, fault.Step{At: at, Fault: f})
	return nil
}

// Record runs a world, and returns its transcript and result.
func Record(cfg Config) (Transcript, Result) {
	cfg.Record = true
	s := New(cfg)
	defer s.Close()
	s.Run()
	return s.buildTranscript(), s.Result()
}

// buildTranscript returns the transcript of the run so far.
func (s *Simulation) buildTranscript() Transcript {
	t := Transcript{Config: s.config}
	t.Config.Settings = proto.CloneOf(s.config.Settings)
	t.Config.Script = append([]fault.Step{}, s.Faults.Steps...)
	t.Config.Log = nil
	t.Config.Record = false
	t.Config.Profile = ""
	t.Config.Mix = s.config.Mix.forScript()

	if s.Failure != nil {
		t.Breaks = s.Failure.Promise
	}
	return t
}

// forScript returns a copy of m without the fields that only random faults and clients use.
func (m *Mix) forScript() *Mix {
	mix := *m
	mix.Points = nil
	mix.CrashGap = 0
	mix.Think = CalmMix().Think
	mix.Every = 0
	mix.Longest = 0
	mix.Lateness = 0
	mix.Weights = nil
	mix.Only = nil

	// Each float is a probability.
	value := reflect.ValueOf(&mix).Elem()
	for _, field := range reflect.VisibleFields(value.Type()) {
		if field.Type.Kind() == reflect.Float64 {
			value.FieldByIndex(field.Index).SetFloat(0)
		}
	}
	mix.Shares = m.Shares // also decides which hosts support shares
	return &mix
}

// Faults returns the number of steps that are not client operations.
func (t Transcript) Faults() (n int) {
	for _, s := range t.Config.Script {
		if _, isCall := s.Fault.(fault.Call); !isCall {
			n++
		}
	}
	return n
}
