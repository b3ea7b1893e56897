//go:build linux && amd64

package main

import (
	"fmt"
	"io"
	"sync"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// sharedLog is the one stream that carries the output of all containers to the host.
type sharedLog struct {
	isFramed bool // with abi.FrameOutput

	mu   sync.Mutex // a port divides a long write
	port io.Writer
}

// containerLog is the log of one container. In a pod, the empty name stands for the pod itself.
type containerLog struct {
	shared *sharedLog
	name   string
}

func (l containerLog) Write(p []byte) (int, error) {
	data := p
	if l.shared.isFramed {
		data = abi.FrameOutput(l.name, p)
	}

	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	if _, err := l.shared.port.Write(data); err != nil {
		return 0, err
	}
	return len(p), nil
}

// printError adds a line of the agent to a container's standard error.
func (l *sharedLog) printError(container, message string) {
	fmt.Fprintf(abi.LogWriter{To: containerLog{l, container}, Stderr: true}, "blixard: %s\n", message)
}

func (l *sharedLog) warn(container string, err error) {
	l.printError(container, "warning: "+err.Error())
}
