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
	"github.com/blixard/blixard/proto/advice"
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

// DevCluster is the cluster of 'blixard cluster dev': nodes on loopback that share this machine equally.
//
//	DIR/up.json   describes the nodes, for scripts and for a restart; see devState
//	DIR/up.lock   held while the cluster runs
//	DIR/n1        the data and the log of a node
type DevCluster struct {
	// DevConfig has the absolute path in Dir. Keep is also true if the user has named Dir.
	DevConfig
	Nodes []*Node

	out       Output
	temporary bool // the user has not named Dir
	lock      *os.File
}

// devState is DIR/up.json.
type devState struct {
	// Protected keeps removeAbandoned away from the cluster.
	Protected bool    `json:"protected,omitempty"`
	Nodes     []*Node `json:"nodes"`
}

const (
	devDirPrefix = "blixard-dev-"
	devStateFile = "up.json"
	devLockFile  = "up.lock"
)

// OpenDevCluster locks the directory of a cluster, and creates the cluster's files or loads them.
// The caller closes the cluster.
func OpenDevCluster(cfg DevConfig, out Output) (*DevCluster, error) {
	d := &DevCluster{DevConfig: cfg, out: out, temporary: cfg.Dir == ""}
	d.Keep = cfg.Keep || !d.temporary
	err := d.ensureDir()
	if err != nil {
		return nil, err
	}
	d.lock, err = tryLock(d.lockFile())
	if err != nil {
		return nil, fmt.Errorf("%s: another 'blixard cluster dev' runs that cluster: %w", d.Dir, err)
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
		d.Dir, err = os.MkdirTemp("", devDirPrefix)
		return err
	}

	unusable := &failure.Failure{Code: failure.ExitUsage, What: "cannot use --dir " + advice.Word(d.Dir), Next: "use a new or empty directory"}
	d.Dir, err = filepath.Abs(d.Dir)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(d.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return os.MkdirAll(d.Dir, 0o700)
	}
	if err != nil {
		unusable.Why = err.Error()
		return unusable
	}

	hasCluster := exists(d.stateFile()) || exists(d.lockFile())
	if len(entries) > 0 && !hasCluster {
		unusable.Why = fmt.Sprintf("the directory contains other files, such as %s, and no cluster of 'blixard cluster dev'", entries[0].Name())
		return unusable
	}
	return nil
}

func (d *DevCluster) lockFile() string { return filepath.Join(d.Dir, devLockFile) }

func (d *DevCluster) stateFile() string { return filepath.Join(d.Dir, devStateFile) }

// loadNodes reads the nodes of a kept cluster, or creates new ones.
func (d *DevCluster) loadNodes() error {
	if exists(d.stateFile()) {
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
		err = &failure.Failure{Code: failure.ExitTimeout, What: "the cluster did not start", Why: err.Error(),
			Next: "on a slow disk, try again with a longer --timeout"}
	}
	return nil, err
}

func (d *DevCluster) start(ctx context.Context) ([]*blixardv1.Node, error) {
	if err := d.startDaemons(); err != nil {
		return nil, err
	}
	state := devState{Protected: d.Keep, Nodes: d.Nodes}
	if err := writeJSON(d.stateFile(), state); err != nil {
		return nil, err
	}

	for _, node := range d.Nodes {
		d.out.Progress("starting " + node.Name)
		if err := d.initOrJoin(ctx, node); err != nil {
			return nil, err
		}
	}

	d.out.Progress("waiting until every node is ready")
	c := client.Dial(d.Sockets(), nil)
	defer c.Close()
	needVotes := len(d.Nodes) > 2 // a second server votes only when there is a third
	return AwaitReady(ctx, c, d.Nodes, needVotes)
}

func (d *DevCluster) startDaemons() error {
	allowAll := []string{"--allow", "process,nix", "--allow-input", "any"}
	flags := slices.Concat(allowAll, d.capacityFlags(), d.Flags)

	for _, node := range d.Nodes {
		for _, dir := range []string{node.DataDir, node.RunDir} {
			if err := os.MkdirAll(dir, 0o700); err != nil {
				return err
			}
		}
		node.Flags = flags
		if err := node.Start(); err != nil {
			return err
		}
	}
	return nil
}

// capacityFlags returns the flags that give each node an equal share of the machine.
func (d *DevCluster) capacityFlags() []string {
	nodes := uint64(len(d.Nodes))
	vcpus := (uint64(runtime.NumCPU()) + nodes - 1) / nodes // rounded up
	flags := []string{"--vcpus", fmt.Sprint(vcpus)}

	var memory unix.Sysinfo_t
	if err := unix.Sysinfo(&memory); err == nil {
		totalBytes := memory.Totalram * uint64(memory.Unit)
		flags = append(flags, "--memory", fmt.Sprint(shareMiB(totalBytes, nodes)))
	}

	var disk unix.Statfs_t
	if err := unix.Statfs(d.Dir, &disk); err == nil {
		freeBytes := disk.Bavail * uint64(disk.Bsize)
		flags = append(flags, "--disk", fmt.Sprint(shareMiB(freeBytes, nodes)))
	}
	return flags
}

// shareMiB divides 80% of a size among nodes, and gives each at least 256 MiB.
func shareMiB(sizeBytes, nodes uint64) uint64 {
	sizeMiB := sizeBytes >> 20
	usableMiB := sizeMiB * 8 / 10
	return max(256, usableMiB/nodes)
}

// initOrJoin waits until a node responds. Unless it is already a member, the first node creates the
// cluster. The others join, and their local users get all rights.
func (d *DevCluster) initOrJoin(ctx context.Context, node *Node) error {
	status, err := node.Await(ctx)
	if err != nil {
		return err
	}
	if isMember := status.GetId() != ""; isMember {
		return nil
	}
	if node == d.Nodes[0] {
		return node.Init(ctx, d.clusterSettings())
	}

	first := d.Nodes[0].Dial()
	defer first.Close()
	if err := node.Join(ctx, first, blixardv1.NodeRole_NODE_ROLE_UNSPECIFIED); err != nil {
		return err
	}
	_, err = first.API.Access.SetUserRole(ctx, &blixardv1.SetUserRoleRequest{Name: "local/" + node.Name, Role: blixardv1.Role_ROLE_ADMIN})
	return err
}

// clusterSettings returns the settings of a new cluster.
func (d *DevCluster) clusterSettings() *blixardv1.Settings {
	if d.Lease == 0 {
		return &blixardv1.Settings{}
	}
	return &blixardv1.Settings{Lease: durationpb.New(d.Lease)}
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
	for _, node := range d.Nodes {
		go func() {
			<-node.process.exited
			exits <- node
		}()
	}

	for {
		select {
		case node := <-exits:
			fmt.Fprintf(d.out.Messages, "%s ended: %s (log: %s)\n", node, node.ExitState(), node.LogFile)
		case <-ctx.Done():
			return
		}
	}
}

// Close stops the nodes, kills their VMs, and removes the files unless they are kept.
func (d *DevCluster) Close() error {
	defer d.lock.Close()
	ctx, cancel := context.WithTimeout(context.Background(), exitTimeout)
	defer cancel()

	var stops sync.WaitGroup
	for _, node := range d.Nodes {
		stops.Go(func() {
			if err := node.Stop(ctx); err != nil {
				node.Kill()
			}
		})
	}
	stops.Wait()

	var errs []error
	for _, node := range d.Nodes {
		errs = append(errs, node.Release())
	}
	if !d.Keep {
		errs = append(errs, d.removeFiles())
	}
	return errors.Join(errs...)
}

// removeFiles removes the files of the cluster, and its temporary directory if that has no other files.
func (d *DevCluster) removeFiles() error {
	errs := []error{os.RemoveAll(d.stateFile()), os.RemoveAll(d.lockFile())}
	for _, n := range d.Nodes {
		errs = append(errs, os.RemoveAll(filepath.Join(d.Dir, n.Name)))
	}
	if err := os.Remove(d.Dir); !errors.Is(err, unix.ENOTEMPTY) {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
