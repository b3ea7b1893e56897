package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// UpCmd runs a development cluster: several 'blixard serve' processes on loopback, each with its own
// directories.
type UpCmd struct {
	Nodes     int           `default:"3" help:"Number of nodes."`
	Dir       string        `placeholder:"DIR" help:"Directory for all data (default: a temporary one). An existing cluster in it is started again."`
	Keep      bool          `help:"Keep the files at the end. Without this, a new cluster is deleted, also in --dir."`
	Lease     time.Duration `placeholder:"15s" help:"Lease duration. A shorter lease restarts lost VMs sooner (minimum 3s)."`
	AllowPath []string      `placeholder:"DIR" help:"Directory that VMs may share (vm create --share). Repeatable."`
	ServeFlag []string      `name:"serve-flag" sep:"none" hidden:"" help:"Flags to pass to each 'blixard serve'."`
}

func (c *UpCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) (err error) {
	if c.Nodes < 1 || c.Nodes > 32 {
		return failure.Usagef("--nodes %d: want 1 to 32", c.Nodes)
	}
	if c.Lease != 0 && (c.Lease < time.Second || c.Lease > time.Hour) {
		return failure.Usagef("--lease %s: want 1s to 1h", c.Lease)
	}
	var flags []string
	for _, path := range c.AllowPath {
		if path, err = filepath.Abs(path); err != nil {
			return err
		}
		flags = append(flags, "--allow-path", path)
	}
	d, err := local.OpenDevCluster(local.DevConfig{Size: c.Nodes, Dir: c.Dir, Keep: c.Keep, Lease: c.Lease, Flags: append(flags, c.ServeFlag...)},
		localOutput(t))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	nodes, err := d.Start(limited)
	if err != nil {
		return err
	}
	if err := printWelcome(t.Out, d, nodes); err != nil {
		return err
	}
	d.Wait(ctx)
	return nil
}

func printWelcome(w io.Writer, d *local.DevCluster, nodes []*blixardv1.Node) error {
	t := output.Table{Head: []string{"NODE", "ADDRESS", "PID", "VCPUS", "MEMORY", "HYPERVISORS"}}
	for _, n := range d.Nodes {
		for _, m := range nodes {
			if m.GetName() == n.Name {
				st := m.GetStatus()
				t.Rows = append(t.Rows, []string{n.Name, n.Address, fmt.Sprint(n.PID),
					fmt.Sprint(st.GetCapacity().GetVcpus()), output.Size(st.GetCapacity().GetMemoryBytes()), cluster.HypervisorsText(st.GetHypervisors())})
			}
		}
	}
	if err := t.Print(w, false); err != nil {
		return err
	}
	fmt.Fprintf(w, `
Talk to it from another terminal:
  export BLIXARD_SERVER=%s
  blixard vm create hello --process -- /bin/sh -c 'while :; do date; sleep 1; done'
  blixard logs -f hello
Logs and data: %s%s
Ctrl-C ends everything, VMs included.
`, strings.Join(d.Sockets(), ","), d.Dir, map[bool]string{false: ", removed at the end (--keep leaves them)"}[d.Keep])
	return nil
}

// DownCmd stops the local cluster.
type DownCmd struct {
	KeepVMs bool `name:"keep-vms" help:"Stop only the daemon. The VMs run until their leases expire."`
}

func (c *DownCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) error {
	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	if err := localMachine(t).Down(limited, c.KeepVMs); err != nil {
		return err
	}
	fmt.Fprintln(t.Err, "The node of this machine is stopped, and does not start at boot. 'blixard run' or 'blixard start' starts it again.")
	return nil
}

// NodeRestartCmd is 'blixard node restart'.
type NodeRestartCmd struct{}

func (c *NodeRestartCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) error {
	if len(g.Server) > 0 || g.Context != "" {
		return failure.Usagef("only the node of this machine can be restarted: run the command on the node's machine, without --server and --context")
	}
	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	if err := localMachine(t).Restart(limited); err != nil {
		return err
	}
	fmt.Fprintln(t.Err, "The daemon of this machine has restarted.")
	return nil
}
