package session

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// buildLines follows a build log, so that the progress can show its last line.
type buildLines struct {
	cancel context.CancelFunc
	done   chan struct{}

	mu   sync.Mutex
	line string
}

func (s *Session) followBuild(name string) *buildLines {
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
func (b *buildLines) readLog(ctx context.Context, s *Session, name string) {
	stream, err := s.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: name, Build: true, Follow: true, TailBytes: 4096})
	if err != nil {
		return
	}
	defer stream.Close()
	rest := ""
	for stream.Receive() {
		lines := strings.Split(rest+string(stream.Msg().GetData()), "\n")
		rest = output.Shorten(lines[len(lines)-1], 1000)
		for i := len(lines) - 1; i >= 0; i-- {
			if l := strings.TrimSpace(output.OneLine(lines[i])); l != "" {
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
