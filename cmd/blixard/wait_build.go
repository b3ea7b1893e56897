package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A build takes longer than anything else that is waited for, fails for reasons
// that only its log tells, and goes on beside a VM that runs.

// buildPatience is how long we wait for a VM that Nix builds, unless --timeout
// says otherwise: as long as a host lets one build last, and something for what
// is before and after it.
const buildPatience = time.Hour + 5*time.Minute

func nixBuilt(v *blixardv1.VM) bool {
	return v.GetEffectiveSpec().GetNixos() != nil || v.GetEffectiveSpec().GetFlake() != nil
}

// ready reports whether the host has everything that the newest spec needs.
func ready(v *blixardv1.VM) bool { return v.GetStatus().GetReadyGeneration() >= v.GetGeneration() }

// builds says that a host has to build, or get, what Nix makes of the newest spec.
func builds(v *blixardv1.VM) bool {
	return nixBuilt(v) && shouldRun(v) && v.GetStatus().GetNode() != "" && !ready(v)
}

// lifeText is how a VM is, in a few words.
func lifeText(v *blixardv1.VM) string {
	s := phaseText(v)
	if node := v.GetStatus().GetNode(); node != "" {
		s += " on " + node
	}
	st := v.GetStatus()
	if builds(v) && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_BUILDING && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_FAILED {
		s += fmt.Sprintf(", building spec generation %d", v.GetGeneration())
	}
	if m := st.GetMessage(); m != "" {
		s += ": " + oneLine(firstLine(m))
	}
	return s
}

// fewLines is a text for explain, without its middle when that is long: Nix says
// first what failed, and last why.
func fewLines(s string, most int) string {
	lines := strings.Split(printable(strings.TrimSpace(s)), "\n")
	if len(lines) > most {
		lines = slices.Concat(lines[:1], []string{"..."}, lines[len(lines)-most+2:])
	}
	return strings.Join(lines, "\n           ")
}

// firstLine is what a message of several lines comes to.
func firstLine(s string) string {
	first, rest, _ := strings.Cut(strings.TrimSpace(s), "\n")
	if rest != "" {
		first += " ..."
	}
	return first
}

// buildLines reads a build's log while somebody watches the progress.
type buildLines struct {
	cancel context.CancelFunc
	over   chan struct{}

	mu   sync.Mutex
	line string
}

func (s *session) followBuild(name string) *buildLines {
	ctx, cancel := context.WithCancel(s.parent)
	b := &buildLines{cancel: cancel, over: make(chan struct{})}
	go func() {
		defer close(b.over)
		for ctx.Err() == nil {
			b.follow(ctx, s, name)
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}()
	return b
}

// follow keeps the last line of one stream. That it cannot be had is no news:
// the log comes when the build begins.
func (b *buildLines) follow(ctx context.Context, s *session, name string) {
	stream, err := s.API.VM.StreamVMLogs(ctx, connect.NewRequest(&blixardv1.StreamVMLogsRequest{Name: name, Build: true, Follow: true, TailBytes: 4096}))
	if err != nil {
		return
	}
	defer stream.Close()
	rest := ""
	for stream.Receive() {
		lines := strings.Split(rest+string(stream.Msg().GetData()), "\n")
		rest = daemon.Shorten(lines[len(lines)-1], 1000)
		for i := len(lines) - 1; i >= 0; i-- {
			if l := strings.TrimSpace(oneLine(lines[i])); l != "" {
				b.mu.Lock()
				b.line = l
				b.mu.Unlock()
				break
			}
		}
	}
}

// last is the last line, to be put behind what is shown anyhow.
func (b *buildLines) last() string {
	if b == nil {
		return ""
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.line == "" {
		return ""
	}
	return " | " + b.line
}

func (b *buildLines) close() {
	if b != nil {
		b.cancel()
		<-b.over
	}
}
