package e2e

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// BenchmarkCreateToExec measures the time from CreateVM to the start of the VM's program, on three
// nodes.
func BenchmarkCreateToExec(b *testing.B) {
	c := startCluster(b, 3)
	warmUp(b, c)
	r := c.Client()
	var took []time.Duration
	for i := 0; b.Loop(); i++ {
		name := fmt.Sprintf("exec-%d", i)
		start := time.Now()
		spec := &blixardv1.VMSpec{MemoryBytes: 32 << 20, RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER,
			Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/date", "+%s.%N"}}}}
		if _, err := r.API.VM.CreateVM(testContext(b), &blixardv1.CreateVMRequest{Name: name, Spec: spec}); err != nil {
			b.Fatal(err)
		}
		took = append(took, executedAt(b, r, name).Sub(start))
		if _, err := r.API.VM.DeleteVM(testContext(b), &blixardv1.DeleteVMRequest{Name: name}); err != nil {
			b.Fatal(err)
		}
	}
	reportQuantiles(b, took)
}

// executedAt returns the time that the program of a VM has printed.
func executedAt(b *testing.B, r *client.Client, name string) (at time.Time) {
	eventually(b, 20*time.Second, name+" printed the time", func() error {
		short, cancel := context.WithTimeout(testContext(b), 5*time.Second)
		defer cancel()
		stream, err := r.API.VM.StreamVMLogs(short, &blixardv1.StreamVMLogsRequest{Name: name})
		if err != nil {
			return err
		}
		defer stream.Close()
		var text []byte
		for stream.Receive() {
			text = append(text, stream.Msg().GetData()...)
		}
		for line := range bytesLines(text) {
			var sec, nsec int64
			if n, _ := fmt.Sscanf(line, "%d.%d", &sec, &nsec); n == 2 {
				at = time.Unix(sec, nsec)
				return nil
			}
		}
		return fmt.Errorf("only %q", text)
	})
	return at
}

func bytesLines(text []byte) func(yield func(string) bool) {
	return func(yield func(string) bool) {
		start := 0
		for i, c := range text {
			if c == '\n' {
				if !yield(string(text[start:i])) {
					return
				}
				start = i + 1
			}
		}
	}
}

func oversizedSpec() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{MemoryBytes: 1 << 40, Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}}
}

func warmUp(b *testing.B, c *Cluster) {
	if _, err := c.Client().API.VM.CreateVM(testContext(b), &blixardv1.CreateVMRequest{Name: "warm", Spec: oversizedSpec()}); err != nil && connect.CodeOf(err) != connect.CodeAlreadyExists {
		b.Fatal(err)
	}
}

func reportQuantiles(b *testing.B, took []time.Duration) {
	slices.Sort(took)
	if len(took) == 0 {
		return
	}
	ms := func(q int) float64 { return float64(took[min(len(took)*q/100, len(took)-1)]) / 1e6 }
	b.ReportMetric(ms(50), "p50-ms")
	b.ReportMetric(ms(99), "p99-ms")
}
