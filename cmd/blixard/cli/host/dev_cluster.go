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
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// DevClusterCmd runs a development cluster: several 'blixard serve' processes on loopback, each with its own
// directories.
type DevClusterCmd struct {
	Nodes     int           `default:"3" help:"Number of nodes."`
	Dir       string        `placeholder:"DIR" help:"Directory that keeps all data (default: a temporary one). An existing cluster in it is started again."`
	Keep      bool          `help:"Keep the temporary directory at the end."`
	Lease     time.Duration `placeholder:"4s" help:"Lease duration (default 4s). VMs that can't be suspended, as without root, have at least 15s."`
	AllowPath []string      `placeholder:"DIR" help:"Directory that VMs may share (vm create --share). Repeatable."`
	ServeFlag []string      `name:"serve-flag" sep:"none" hidden:"" help:"Flags to pass to each 'blixard serve'."`
}

func (c *DevClusterCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) (err error) {
	cfg, err := c.devConfig()
	if err != nil {
		return err
	}
	dev, err := local.OpenDevCluster(cfg, localOutput(t))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()

	// --timeout limits only the start.
	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	nodes, err := dev.Start(limited)
	if err != nil {
		return err
	}

	if err := printWelcome(t.Out, dev, nodes); err != nil {
		return err
	}
	dev.Wait(ctx)
	return nil
}

// devConfig checks the flags, and returns the cluster that they describe.
func (c *DevClusterCmd) devConfig() (local.DevConfig, error) {
	if c.Nodes < 1 || c.Nodes > 32 {
		return local.DevConfig{}, failure.Usagef("--nodes %d: want 1 to 32", c.Nodes)
	}
	isOutOfRange := c.Lease < time.Second || c.Lease > time.Hour
	if c.Lease != 0 && isOutOfRange {
		return local.DevConfig{}, failure.Usagef("--lease %s: want 1s to 1h", c.Lease)
	}

	var flags []string
	for _, path := range c.AllowPath {
		absolute, err := filepath.Abs(path)
		if err != nil {
			return local.DevConfig{}, fmt.Errorf("resolve --allow-path %s: %w", path, err)
		}
		flags = append(flags, "--allow-path", absolute)
	}
	flags = append(flags, c.ServeFlag...)

	return local.DevConfig{Size: c.Nodes, Dir: c.Dir, Keep: c.Keep, Lease: c.Lease, Flags: flags}, nil
}

// devTable lists the processes of a development cluster, with what their nodes report.
func devTable(dev *local.DevCluster, nodes []*blixardv1.Node) output.Table {
	table := output.Table{Head: []string{"NODE", "ADDRESS", "PID", "VCPUS", "MEMORY", "HYPERVISORS"}}
	for _, process := range dev.Nodes {
		for _, node := range nodes {
			if node.GetName() != process.Name {
				continue
			}
			status := node.GetStatus()
			table.Rows = append(table.Rows, []string{
				process.Name,
				process.Address,
				fmt.Sprint(process.PID),
				fmt.Sprint(status.GetCapacity().GetVcpus()),
				output.Size(status.GetCapacity().GetMemoryBytes()),
				cluster.HypervisorsText(status.GetHypervisors()),
			})
		}
	}
	return table
}

func printWelcome(w io.Writer, dev *local.DevCluster, nodes []*blixardv1.Node) error {
	const narrow = false
	if err := devTable(dev, nodes).Print(w, narrow); err != nil {
		return err
	}

	removal := ""
	if !dev.Keep {
		removal = ", removed at the end (--keep leaves them)"
	}
	fmt.Fprintf(w, `
Talk to it from another terminal:
  export BLIXARD_SERVER=%s
  blixard vm create hello --process -- /bin/sh -c 'while :; do date; sleep 1; done'
  blixard logs -f hello
Logs and data: %s%s
Ctrl-C ends everything, VMs included.
`, strings.Join(dev.Sockets(), ","), dev.Dir, removal)
	return nil
}

// NodeStopCmd is 'blixard node stop'.
type NodeStopCmd struct {
	KeepVMs bool `name:"keep-vms" help:"Stop only the daemon. The VMs run until their leases end."`
}

func (c *NodeStopCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	if err := requireThisMachine(g, "stopped"); err != nil {
		return err
	}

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

func (c *NodeRestartCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	if err := requireThisMachine(g, "restarted"); err != nil {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	if err := localMachine(t).Restart(limited); err != nil {
		return err
	}
	fmt.Fprintln(t.Err, "The daemon of this machine has restarted.")
	return nil
}

// requireThisMachine returns an error if the flags select a node. action is a participle, such as "stopped".
func requireThisMachine(g *cmdclient.Flags, action string) error {
	if len(g.Server) == 0 && g.Context == "" {
		return nil
	}
	return failure.Usagef("only the node of this machine can be %s: run the command on the node's machine, without --server and --context", action)
}
