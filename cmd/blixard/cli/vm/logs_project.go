package vm

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/ctxtime"
)

func keepProject(vms []*blixardv1.VM, project string) []*blixardv1.VM {
	return slices.DeleteFunc(vms, func(vm *blixardv1.VM) bool { return !rollout.IsInProject(vm, project) })
}

func (c *LogsCmd) selectVMs(vms []*blixardv1.VM) (selected []*blixardv1.VM) {
	vms = keepProject(vms, c.Project)
	if len(c.Services) == 0 {
		return blixardv1.ContainersOf(vms...)
	}
	for _, name := range c.Services {
		selected = append(selected, ReplicasOf(vms, name)...)
	}
	return selected
}

// showProject shows the logs of all VMs of a project. With --follow, it also finds those that a later deploy creates.
func (c *LogsCmd) showProject(cli *cmdclient.Client) error {
	all, err := cli.ListProject(c.Project, freshRead)
	if err != nil {
		return err
	}
	vms := c.selectVMs(all.Vms)
	if len(vms) == 0 {
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: "the project " + c.Project + " has no VMs",
			Next: "check the name, or run 'blixard deploy'",
		}
	}

	width := 0
	for _, vm := range vms {
		width = max(width, len(vm.Name))
	}
	var mu sync.Mutex
	show := func(name string) error {
		prefix := fmt.Sprintf("%-*s | ", width, name)
		if c.NoLogPrefix {
			prefix = ""
		}
		stdout := &linePrefixer{mu: &mu, w: output.FilterEscapes(cli.Out, output.ColorEscapes), prefix: prefix}
		stderr := &linePrefixer{mu: &mu, w: output.FilterEscapes(cli.Err, output.ColorEscapes), prefix: prefix}
		defer stdout.flush()
		defer stderr.flush()
		return c.show(cli, name, stdout, stderr)
	}

	if c.Follow {
		return c.followProject(cli, vms, show)
	}
	return cli.ForEachName(cmdclient.Names(vms), show)
}

// followProject calls show in the background for each VM that has a log, and looks for more VMs until the command ends.
func (c *LogsCmd) followProject(cli *cmdclient.Client, vms []*blixardv1.VM, show func(name string) error) error {
	cli.RestartTimeout(math.MaxInt64) // --timeout does not limit streams

	type logID struct{ uid, name string } // the containers of a pod have one uid
	var followed sync.Map
	for {
		for _, vm := range vms {
			if vm.Status.StartCount == 0 && docker.HasEnded(vm) { // show would not wait for its first start
				continue
			}
			id := logID{uid: vm.Uid, name: vm.Name}
			if _, isFollowed := followed.LoadOrStore(id, true); isFollowed {
				continue
			}
			go func() {
				if err := show(vm.Name); err != nil { // the host may respond in a later round
					followed.Delete(id)
				}
			}()
		}

		if !ctxtime.Sleep(cli.Context(), 2*time.Second) {
			return context.Cause(cli.Context())
		}

		// The logs continue during an outage, so the list may be stale or missing.
		all, _ := cli.ListProject(c.Project, staleRead)
		vms = c.selectVMs(all.GetVms())
	}
}

// maxLine is the length at which a linePrefixer breaks a line.
const maxLine = 64 << 10

// linePrefixer writes whole lines with a prefix, so that the lines of several VMs don't mix.
type linePrefixer struct {
	mu     *sync.Mutex
	w      io.Writer
	prefix string
	line   []byte
}

func (l *linePrefixer) Write(p []byte) (int, error) {
	for part := range bytes.Lines(p) {
		l.line = append(l.line, part...)
		if part[len(part)-1] == '\n' || len(l.line) >= maxLine {
			l.flush()
		}
	}
	return len(p), nil
}

func (l *linePrefixer) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.line) > 0 {
		fmt.Fprintf(l.w, "%s%s\n", l.prefix, bytes.TrimRight(l.line, "\r\n"))
	}
	l.line = nil
}
