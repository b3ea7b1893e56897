package local

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
)

func TestStartPolicies(t *testing.T) {
	t.Parallel()
	if exists(SystemSocket) {
		t.Skip("the test would use the daemon of this machine")
	}
	const (
		missing = "there is no cluster"
		stopped = "is stopped"
		started = "the daemon has ended"
	)
	for _, test := range []struct {
		state *machineState
		want  [3]string // by policy
	}{
		{nil, [3]string{missing, missing, started}},
		{&machineState{Down: true}, [3]string{stopped, started, started}},
		{&machineState{}, [3]string{started, started, started}},
	} {
		for policy, want := range test.want {
			t.Run(fmt.Sprintf("%+v, policy %d", test.state, policy), func(t *testing.T) {
				t.Parallel()
				m := NewMachine(t.TempDir(), "/nonexistent", Output{Messages: io.Discard, Progress: func(string) {}})
				m.Node.Program = "false"
				if test.state != nil {
					if err := writeJSON(m.stateFile(), test.state); err != nil {
						t.Fatal(err)
					}
				}
				if _, err := m.FindOrStart(t.Context(), cmdclient.Demand{Policy: cmdclient.StartPolicy(policy)}); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("%v, want %q", err, want)
				}
			})
		}
	}
}

func TestNodeOfServeIsReportedAsNotRunning(t *testing.T) {
	t.Parallel()
	if exists(SystemSocket) {
		t.Skip("the test would use the daemon of this machine")
	}
	m := NewMachine(t.TempDir(), "/nonexistent", Output{Messages: io.Discard})
	if err := os.WriteFile(m.databaseFile(), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	const want = "the daemon of this machine is not running"
	for _, policy := range []cmdclient.StartPolicy{cmdclient.StartUnlessDown, cmdclient.StartIfExists} {
		if _, err := m.FindOrStart(t.Context(), cmdclient.Demand{Policy: policy}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("policy %d: %v, want %q", policy, err, want)
		}
	}
}
