package e2e

import (
	"os"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// This file has the part of the harness that the torture uses, besides SetUp, Node and guest_clients.go.

// BootTimeout is the time for the boot of an emulated guest on a busy machine.
const BootTimeout = bootTimeout

// These helpers need no cluster.
var (
	Eventually       = eventually
	HashDisk         = hashDisk
	InsertRecord     = insertRecord
	LogInToPostgres  = logInToPostgres
	MustRunTools     = mustRunTools
	SaveDirectory    = saveDirectory
	SkipWithoutTools = skipWithoutTools
	TailOf           = tailOf
	WriteImage       = writeImage

	ErrPostgres = errPostgres
)

// ProgramDir returns the directory of the programs that SetUp has built.
func ProgramDir() string { return bin }

// PostgresConn is a client of PostgreSQL.
type PostgresConn = postgresConn

// Query runs statements, and returns the first column of their rows.
func (c *PostgresConn) Query(sql string) ([]string, error) { return c.query(sql) }

// Disk is the disk of a machine.
type Disk = loopDisk

// Fill uses all free space.
func (d Disk) Fill() (release func()) { return d.fill() }

// Freeze makes each write hang.
func (d Disk) Freeze(t testing.TB) (thaw func()) { return d.freeze(t) }

// Rig is a switch with a client and some machines, each with a node and a disk.
type Rig struct {
	LAN    netnstest.LAN
	Client *netnstest.Namespace
	Nodes  []*Node
	// FloatingAddress is a free address of the LAN.
	FloatingAddress string

	hosts *rig
}

// NewRig returns machines whose daemons have not started yet.
func NewRig(t testing.TB, count int) *Rig {
	hosts := newRig(t, count)
	return &Rig{LAN: hosts.lan, Client: hosts.client, Nodes: hosts.nodes, FloatingAddress: floatingAddresses[0], hosts: hosts}
}

// Start starts a cluster with the default settings, whose hosts can suspend VMs. Root is an admin on each machine.
func (r *Rig) Start() {
	r.hosts.startWithAdmins(&logv1.Settings{})
	r.hosts.requireFreezers()
}

// Number returns the number of a node's machine in the LAN.
func (r *Rig) Number(n *Node) int { return r.hosts.indexOf(n) }

// Disk returns the disk with a node's data directory.
func (r *Rig) Disk(n *Node) Disk { return r.hosts.disks[n] }

// Network returns the namespace of a node's present boot.
func (r *Rig) Network(n *Node) *netnstest.Namespace {
	r.hosts.mu.Lock()
	defer r.hosts.mu.Unlock()
	return r.hosts.machines[n]
}

// ReplaceNetwork prepares the next boot of a node.
func (r *Rig) ReplaceNetwork(n *Node) { r.hosts.replaceNetwork(n) }

// PublishS3 starts an S3 server at the client's machine. It returns the target, and the variables with its keys.
func (r *Rig) PublishS3() (target string, keys []string) {
	return publishS3(r.hosts.t, r.Client, overlayClient)
}

// AddFlake gives each node a Nix store, so it must precede Start. It returns the directory of a flake with more outputs,
// whose runners boot the test guest. The lines are added to the flake's file "here". Commands need env to read the flake.
func (r *Rig) AddFlake(t *testing.T, outputs string, lines ...string) (dir string, env []string) {
	nix := newNixCluster(t)
	nix.Cluster = r.hosts.Cluster
	for _, n := range r.Nodes {
		nix.addNix(n)
	}

	// A command outside of any namespace has its files in the mount point itself, where no host can see them.
	for _, name := range []string{"home", "tmp"} {
		orPanic(0, os.Mkdir(nix.onMachine(name), 0o755))
	}
	return nix.projectFlake(outputs, append(bootingLines(t), lines...)...), nix.nixEnv()
}
