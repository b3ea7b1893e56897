package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// DevConfig configures a DevCluster.
type DevConfig struct {
	Size  int           // the number of nodes of a new cluster
	Dir   string        // empty for a temporary directory
	Keep  bool          // Close keeps the files
	Lease time.Duration // 0 for the default
	Flags []string      // more flags of serve
}

// DevCluster is the cluster of 'blixard up': nodes on loopback that share this machine equally.
//
//	DIR/up.json   describes the nodes, for scripts and for a restart; see devState
//	DIR/up.lock   held while the cluster runs
//	DIR/n1        the data and the log of a node
type DevCluster struct {
	// DevConfig has the absolute path in Dir. Keep is also true if the cluster existed before.
	DevConfig
	Nodes []*Node

	out        Output
	temporary  bool // the user has not named Dir
	createdDir bool
	lock       *os.File
}

// devState is DIR/up.json.
type devState struct {
	// Protected keeps removeAbandoned away from the cluster.
	Protected bool    `json:"protected,omitempty"`
	Nodes     []*Node `json:"nodes"`
}

const (
	devDirPrefix = "blixard-up-"
	devStateFile = "up.json"
	devLockFile  = "up.lock"
)

// OpenDevCluster locks the directory of a cluster, and creates the cluster's files or loads them.
// The caller closes the cluster.
func OpenDevCluster(cfg DevConfig, out Output) (*DevCluster, error) {
	d := &DevCluster{DevConfig: cfg, out: out, temporary: cfg.Dir == ""}
	err := d.ensureDir()
	if err != nil {
		return nil, err
	}
	d.lock, err = tryLock(filepath.Join(d.Dir, devLockFile))
	if err != nil {
		return nil, fmt.Errorf("%s: another 'blixard up' runs that cluster: %w", d.Dir, err)
	}
	removeAbandoned(os.TempDir(), out.Messages)
	if err := d.loadNodes(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// ensureDir creates the directory. An existing one must be empty or contain a DevCluster, because
// Close may clear it.
func (d *DevCluster) ensureDir() (err error) {
	if d.temporary {
		d.createdDir = true
		d.Dir, err = os.MkdirTemp("", devDirPrefix)
		return err
	}
	unusable := &failure.Failure{Code: failure.ExitUsage, What: "cannot use --dir " + d.Dir, Next: "use a new or empty directory"}
	d.Dir, err = filepath.Abs(d.Dir)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(d.Dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		d.createdDir = true
		return os.MkdirAll(d.Dir, 0o700)
	case err != nil:
		unusable.Why = err.Error()
		return unusable
	case len(entries) > 0 && !exists(d.stateFile()) && !exists(filepath.Join(d.Dir, devLockFile)):
		unusable.Why = fmt.Sprintf("the directory contains other files, such as %s, and no cluster of 'blixard up'", entries[0].Name())
		return unusable
	}
	return nil
}

func (d *DevCluster) stateFile() string { return filepath.Join(d.Dir, devStateFile) }

// loadNodes reads the nodes of a kept cluster, or creates new ones.
func (d *DevCluster) loadNodes() error {
	if exists(d.stateFile()) {
		d.Keep = true
		var state devState
		if err := readJSON(d.stateFile(), &state); err != nil {
			return fmt.Errorf("%s: %w; remove the directory, or name another with --dir", d.stateFile(), err)
		}
		d.Nodes = state.Nodes
		return nil
	}
	for i := range d.Size {
		n, err := NewNode(d.Dir, "n"+strconv.Itoa(i+1))
		if err != nil {
			return err
		}
		d.Nodes = append(d.Nodes, n)
	}
	return nil
}

// Start starts the nodes, and returns them as members when all are ready. After a failure, Start
// prints the end of each log.
func (d *DevCluster) Start(ctx context.Context) ([]*blixardv1.Node, error) {
	members, err := d.start(ctx)
	d.out.Progress("")
	if err == nil {
		return members, nil
	}
	for _, n := range d.Nodes {
		n.printLogTail(d.out.Messages)
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = &failure.Failure{Code: failure.ExitTimeout, What: "the cluster did not start", Why: err.Error()}
	}
	return nil, err
}

func (d *DevCluster) start(ctx context.Context) ([]*blixardv1.Node, error) {
	flags := slices.Concat([]string{"--allow", "process,nix", "--allow-input", "any"}, d.capacityFlags(), d.Flags)
	for _, n := range d.Nodes {
		n.Flags = flags
		if err := errors.Join(os.MkdirAll(n.DataDir, 0o700), os.MkdirAll(n.RunDir, 0o700)); err != nil {
			return nil, err
		}
		if err := n.Start(); err != nil {
			return nil, err
		}
	}
	if err := writeJSON(d.stateFile(), devState{Protected: d.Keep || !d.temporary, Nodes: d.Nodes}); err != nil {
		return nil, err
	}
	for _, n := range d.Nodes {
		d.out.Progress("starting " + n.Name)
		if err := d.initOrJoin(ctx, n); err != nil {
			return nil, err
		}
	}
	d.out.Progress("waiting until every node is ready")
	c := client.Dial(d.Sockets(), nil)
	defer c.Close()
	return AwaitReady(ctx, c, d.Nodes, len(d.Nodes) > 2) // a second server votes only when there is a third
}

// capacityFlags returns the flags that give each node an equal share of the machine.
func (d *DevCluster) capacityFlags() []string {
	n := uint64(len(d.Nodes))
	flags := []string{"--vcpus", fmt.Sprint((uint64(runtime.NumCPU()) + n - 1) / n)}
	share := func(bytes uint64) string { return fmt.Sprint(max(256, bytes>>20*8/10/n)) }
	var memory unix.Sysinfo_t
	if unix.Sysinfo(&memory) == nil {
		flags = append(flags, "--memory", share(memory.Totalram*uint64(memory.Unit)))
	}
	var fs unix.Statfs_t
	if unix.Statfs(d.Dir, &fs) == nil {
		flags = append(flags, "--disk", share(fs.Bavail*uint64(fs.Bsize)))
	}
	return flags
}

// initOrJoin waits until a node responds. Unless it is already a member, the first node creates the
// cluster. The others join, and their local users get all rights.
func (d *DevCluster) initOrJoin(ctx context.Context, n *Node) error {
	status, err := n.Await(ctx)
	if err != nil || status.GetId() != "" {
		return err
	}
	if n == d.Nodes[0] {
		settings := &blixardv1.Settings{}
		if d.Lease != 0 {
			settings.Renew = durationpb.New((d.Lease / 5).Truncate(time.Millisecond))
			settings.Lease = durationpb.New(d.Lease)
		}
		return n.Init(ctx, settings)
	}
	first := d.Nodes[0].Dial()
	defer first.Close()
	if err := n.Join(ctx, first, blixardv1.NodeRole_NODE_ROLE_UNSPECIFIED); err != nil {
		return err
	}
	_, err = first.API.Access.SetUserRole(ctx, &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN})
	return err
}

// Sockets returns the addresses of the nodes' Unix sockets.
func (d *DevCluster) Sockets() (sockets []string) {
	for _, n := range d.Nodes {
		sockets = append(sockets, n.Socket())
	}
	return sockets
}

// Wait blocks until ctx ends, and meanwhile prints each node that exits. Start must have succeeded.
func (d *DevCluster) Wait(ctx context.Context) {
	exits := make(chan *Node, len(d.Nodes))
	for _, n := range d.Nodes {
		go func() { <-n.process.exited; exits <- n }()
	}
	for {
		select {
		case n := <-exits:
			fmt.Fprintf(d.out.Messages, "%s ended: %s (log: %s)\n", n, n.ExitState(), n.LogFile)
		case <-ctx.Done():
			return
		}
	}
}

// Close stops the nodes, kills their VMs, and removes the files unless they are kept.
func (d *DevCluster) Close() error {
	defer d.lock.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	var stops sync.WaitGroup
	for _, n := range d.Nodes {
		stops.Go(func() {
			if n.Stop(ctx) != nil {
				n.Kill()
			}
		})
	}
	stops.Wait()
	var errs []error
	for _, n := range d.Nodes {
		errs = append(errs, n.Release())
	}
	if !d.Keep {
		errs = append(errs, d.removeFiles())
	}
	return errors.Join(errs...)
}

// removeFiles removes the files of the cluster, and the directory if it is new and has no other files.
func (d *DevCluster) removeFiles() error {
	errs := []error{os.RemoveAll(d.stateFile()), os.RemoveAll(filepath.Join(d.Dir, devLockFile))}
	for _, n := range d.Nodes {
		errs = append(errs, os.RemoveAll(filepath.Join(d.Dir, n.Name)))
	}
	if d.createdDir {
		if err := os.Remove(d.Dir); !errors.Is(err, unix.ENOTEMPTY) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
