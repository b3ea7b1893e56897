package report

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

// The JSON of a hand-made timeline matches the golden file.
func TestTimelineIsGolden(t *testing.T) {
	f := newTimeline()
	n1 := &world.Machine{Index: 1, Name: "n1"}
	n2 := &world.Machine{Index: 2, Name: "n2"}
	f.setState(0, 1, "daemon", "up", "")
	f.setState(0, 2, "daemon", "up", "")
	f.setState(10, 1, "leader", "leads", "term 2")
	f.setState(12, 1, "leader", "leads", "term 2")
	f.setState(20, 1, "1-7", "boots", "1-7@1.7#1")
	f.setState(30, 1, "1-7", "ready", "1-7@1.7#1")
	p := &world.Packet{Encoded: []byte{255}}
	f.recordSend(40, n1, n2, p, 45, "")
	f.recordSend(40, n1, n2, p, 47, "")
	f.recordSend(41, n2, n1, p, 41, "dropped")
	f.recordArrival(45, n2, p, "")
	f.recordArrival(47, n2, p, "nobody there")
	f.setState(50, 1, "daemon", "down", "")
	f.setState(50, 1, "1-7", "", "")
	f.recordLine(trace.Line{At: 50, Machine: "n1", Item: "daemon dies"})
	for _, s := range []fault.Step{
		{At: 20, Fault: fault.Isolate{Node: 2, For: 40}}, {At: 21, Fault: fault.Split{Side: 3, For: 5}}, {
			At: 22, Fault: fault.Failpoint{Name: "Drop", At: world.Place{From: 2, To: 1}},
		}, {At: 23, Fault: fault.ShimKill{Node: 1, VM: 7}},
	} {
		f.Faults = append(f.Faults, newFaultSpan(s))
	}
	f.Operations = append(f.Operations, newOperation(&client.Operation{Client: 1, Verb: client.Get, Name: "a", Call: 3}), newOperation(&client.Operation{
		Client: 1, Verb: client.Get,
		Name: "a", Call: 4, Return: 9,
	}))
	var got []byte
	for _, list := range []any{f.Spans, f.Faults, f.Operations, f.Messages, f.Lines} {
		b, err := json.Marshal(list)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, strings.ReplaceAll(strings.Trim(string(b), "[]"), "},{", "}\n{")+"\n"...)
	}
	const golden = "testdata/timeline.golden"
	if *rewrite {
		if err := os.WriteFile(golden, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("-rewrite, and look at the difference; got\n%s", got)
	}
}

// A timeline shows what happened, and recording changes nothing.
func TestRecordDoesNotChangeRun(t *testing.T) {
	transcript, err := sim.ParseTranscript(`
		world seed=1
		mix clients=1 names=2 safety=30s
		10s (Call c1 Create vm1)
		15s (Isolate n2 4s)
		16s (Drop n1>n3)
		20s (PowerLoss n3 5s)
		21s (Pause n2 3s)`)
	if err != nil {
		t.Fatal(err)
	}
	plain := sim.Run(transcript.Config)
	f := Record(transcript.Config)
	if plain.Failure != nil || f.Result.Hash != plain.Hash {
		t.Fatalf("trace hash %016x, recorded %016x; %v", plain.Hash, f.Result.Hash, plain.Failure)
	}
	span := func(node int, row, state string, from, to time.Duration) bool {
		for _, s := range f.Spans {
			if s.Node == node && (s.Row == row || row == "") && s.State == state && s.From <= int64(from) && (s.To < 0 || s.To >= int64(to)) {
				return true
			}
		}
		return false
	}
	for _, c := range []struct {
		node       int
		row, state string
		from, to   time.Duration
	}{
		{1, "daemon", "up", 10 * time.Second, 40 * time.Second},
		{3, "daemon", "off", 20 * time.Second, 25 * time.Second},
		{2, "daemon", "paused", 21 * time.Second, 24 * time.Second},
		{1, "lease", "granted", 15 * time.Second, 25 * time.Second},
	} {
		if !span(c.node, c.row, c.state, c.from, c.to) {
			t.Errorf("n%d's %s is not shown as %s from %v to %v", c.node, c.row, c.state, c.from, c.to)
		}
	}
	if len(f.VMs) == 0 || f.VMs[0].Name != "vm1" {
		t.Fatalf("VMs: %v", f.VMs)
	}
	lost := map[string]int{}
	for _, l := range f.Messages {
		lost[l.Lost]++
	}
	if lost[""] == 0 || lost["cut off"] == 0 || lost["dropped"] != 1 || lost["nobody there"] == 0 {
		t.Errorf("messages: %v", lost)
	}
	if len(f.Faults) != 4 || len(f.Lines) == 0 || f.Histories == "" {
		t.Errorf("%d faults, %d lines, a histories of %d bytes", len(f.Faults), len(f.Lines), len(f.Histories))
	}
}

// The page loads nothing external, and escapes its content.
func TestPageIsSelfContained(t *testing.T) {
	f := newTimeline()
	f.Result.Failure = &world.Failure{Promise: "</script><b>never</b>", Text: "</script><!-- TIMELINE TITLE"}
	f.Histories = "<html><script>1</script></html>"
	var b bytes.Buffer
	if err := f.WritePage(&b); err != nil {
		t.Fatal(err)
	}
	page := b.String()
	if n := strings.Count(page, "</script>"); n != 3 {
		t.Errorf("%d scripts end, not 3", n)
	}
	if outside := regexp.MustCompile(`(?i)(src|href)\s*=\s*["'][^"']|@import|url\(|https?://`).FindString(page); outside != "" {
		t.Errorf("the page operations for something outside: %s", outside)
	}
	_, rest, _ := strings.Cut(page, `id="timeline">`)
	data, _, _ := strings.Cut(rest, "</script>")
	var back Timeline
	if err := json.Unmarshal([]byte(data), &back); err != nil || back.Result.Failure.Text != f.Result.Failure.Text {
		t.Errorf("the timeline does not read back: %v", err)
	}
}
