package daemon

import (
	"log/slog"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
)

func TestStoppingDaemonWaitsForLongerLeases(t *testing.T) {
	for name, endWait := range map[string]func(*nodeLoop){
		"the node is ready": func(l *nodeLoop) { l.status.Store(&core.Status{Restart: core.RestartStatus{Ready: true}}) },
		"the node ends":     func(l *nodeLoop) { close(l.done) },
		"a second signal":   func(*nodeLoop) { _ = syscall.Kill(syscall.Getpid(), syscall.SIGTERM) },
	} {
		t.Run(name, func(t *testing.T) {
			// The test plays the node.
			live := &liveNode{inbox: loop.NewInbox(), loop: &nodeLoop{done: make(chan struct{})}}
			live.loop.status.Store(&core.Status{})
			d := &daemon{log: slog.New(slog.DiscardHandler)}
			d.live.Store(live)

			announced := make(chan struct{})
			go func() {
				d.announceRestart()
				close(announced)
			}()

			if input := live.inbox.TakeAll(nil)[0]; input != (core.Restart{}) {
				t.Fatalf("the node got %T", input)
			}
			select {
			case <-announced:
				t.Fatal("the daemon has not waited")
			case <-time.After(10 * restartPoll):
			}

			endWait(live.loop)
			<-announced
		})
	}
}
