package cmdclient

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// buildLines follows a build log, so that the progress can show its last line.
type buildLines struct {
	cancel context.CancelFunc
	done   chan struct{}

	mu   sync.Mutex
	line string
}

// followBuild reads the build log of a VM in the background, until the result is closed.
func (cli *Client) followBuild(name string) *buildLines {
	ctx, cancel := context.WithCancel(cli.parent)
	b := &buildLines{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(b.done)
		for ctx.Err() == nil {
			b.readLog(ctx, cli, name)
			ctxtime.Sleep(ctx, time.Second)
		}
	}()
	return b
}

// readLog records the last line of the log until the stream ends. readLog ignores errors, because
// the log exists only once the build has begun.
func (b *buildLines) readLog(ctx context.Context, cli *Client, name string) {
	const (
		tailBytes         = 4096
		maxUnfinishedLine = 1000 // runes
	)
	request := &blixardv1.StreamVMLogsRequest{Name: name, Build: true, Follow: true, TailBytes: tailBytes}
	stream, err := cli.API.VM.StreamVMLogs(ctx, request)
	if err != nil {
		return
	}
	defer stream.Close()

	unfinished := ""
	for stream.Receive() {
		lines := strings.Split(unfinished+string(stream.Msg().GetData()), "\n")
		unfinished = output.Shorten(lines[len(lines)-1], maxUnfinishedLine)
		b.recordLast(lines)
	}
	if connect.CodeOf(stream.Err()) == connect.CodePermissionDenied { // an operator waits without the log
		b.cancel()
	}
}

// recordLast records the last line that is not blank.
func (b *buildLines) recordLast(lines []string) {
	for _, line := range slices.Backward(lines) {
		text := strings.TrimSpace(output.OneLine(line))
		if text == "" {
			continue
		}

		b.mu.Lock()
		b.line = text
		b.mu.Unlock()
		return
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
