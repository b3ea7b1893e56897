package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Waiting for a build is special: it takes long, only its log explains a failure, and the VM may run
// during it.

// buildTimeout is the default --timeout for a VM that Nix builds: a host's limit for one build, plus
// a margin.
const buildTimeout = time.Hour + 5*time.Minute

func usesNix(v *blixardv1.VM) bool {
	return v.GetEffectiveSpec().GetNixos() != nil || v.GetEffectiveSpec().GetFlake() != nil
}

// isBuilt reports whether the host has everything that the newest spec needs.
func isBuilt(v *blixardv1.VM) bool { return v.GetStatus().GetReadyGeneration() >= v.GetGeneration() }

// needsBuild reports whether the host still has to build or fetch the Nix output of the newest spec.
func needsBuild(v *blixardv1.VM) bool {
	return usesNix(v) && shouldRun(v) && v.GetStatus().GetNode() != "" && !isBuilt(v)
}

// progressText returns the state of a VM for a progress line.
func progressText(v *blixardv1.VM) string {
	s := phaseText(v)
	if node := v.GetStatus().GetNode(); node != "" {
		s += " on " + node
	}
	st := v.GetStatus()
	if needsBuild(v) && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_BUILDING && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_FAILED {
		s += fmt.Sprintf(", building spec generation %d", v.GetGeneration())
	}
	if m := st.GetMessage(); m != "" {
		s += ": " + oneLine(firstLine(m))
	}
	return s
}

// elideLines indents a text for an error message, and cuts it to most lines. elideLines drops the
// middle, because Nix prints the failure first and the cause last.
func elideLines(s string, most int) string {
	lines := strings.Split(stripControls(strings.TrimSpace(s)), "\n")
	if len(lines) > most {
		lines = slices.Concat(lines[:1], []string{"..."}, lines[len(lines)-most+2:])
	}
	return strings.Join(lines, "\n           ")
}

// firstLine returns the first line of s, followed by "..." if there are more.
func firstLine(s string) string {
	first, rest, _ := strings.Cut(strings.TrimSpace(s), "\n")
	if rest != "" {
		first += " ..."
	}
	return first
}

// buildLines follows a build log, so that the progress can show its last line.
type buildLines struct {
	cancel context.CancelFunc
	done   chan struct{}

	mu   sync.Mutex
	line string
}

func (s *session) followBuild(name string) *buildLines {
	ctx, cancel := context.WithCancel(s.parent)
	b := &buildLines{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(b.done)
		for ctx.Err() == nil {
			b.readLog(ctx, s, name)
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}()
	return b
}

// readLog records the last line of the log until the stream ends. readLog ignores errors, because
// the log exists only once the build has begun.
func (b *buildLines) readLog(ctx context.Context, s *session, name string) {
	stream, err := s.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: name, Build: true, Follow: true, TailBytes: 4096})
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

// progressSuffix returns the last line with a separator before it, or "".
func (b *buildLines) progressSuffix() string {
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
		<-b.done
	}
}
