package rpc

import (
	"context"
	"io"
	"os"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// Backend is the node behind the handlers. All of it may be called from any
// goroutine. An error that is a *Refusal reaches the client as it is; a
// context's error as the fitting code; any other as INTERNAL.
type Backend interface {
	// Do submits one mutation as a core.Request and waits for its core.Reply.
	// request_id, principal, payload_hash and op are filled in. A refusal by
	// Apply is in Response.Error, not in the error.
	Do(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error)
	// Read returns a frozen state: linearizable, or this node's own copy when
	// stale. It is only called on servers.
	Read(ctx context.Context, stale bool) (*cluster.State, error)
	// One reads one VM as Read does, which costs less. It is only called on servers.
	One(ctx context.Context, name string, stale bool) (*cluster.One, error)
	// Await returns this node's own copy once it is of a later revision, or as it
	// is a little before ctx ends. It is only called on servers.
	Await(ctx context.Context, after uint64) (*cluster.State, error)
	// Status must answer at any time, also before the node is in a cluster:
	// Identity.ClusterID is then empty.
	Status() core.Status
	// Init makes a cluster of one out of this node.
	Init(ctx context.Context, settings *logv1.Settings, ca *logv1.Authority) error
	// Join makes this node a member of the cluster that has issued an invitation.
	Join(ctx context.Context, invitation *mtls.Token, advertise string) error
	// OpenPort makes a server reachable from other machines, unless it has a port.
	OpenPort(ctx context.Context, advertise string) error
	// Restore makes this node the first of the next generation of the cluster whose
	// state is given, which is the backend's from now on. It returns how long the VMs wait before they start.
	Restore(ctx context.Context, backup *cluster.State, hostsOff bool) (time.Duration, error)
	// Outside returns a sentence for each node that responds, and is of an earlier generation of the
	// cluster than the state.
	Outside(ctx context.Context, state *cluster.State) []string
	// Rejoin makes this node a member of the present generation of its cluster, by
	// Readmit at server.
	Rejoin(ctx context.Context, server string) error
}

// Blobs is this node's store of artifacts, by their digest.
type Blobs interface {
	// Put stores the bytes of r, durably, if they are size bytes with that
	// digest; otherwise it fails and keeps nothing. What is there already is not
	// read again.
	Put(ctx context.Context, r io.Reader, digest string, size uint64) error
	// Open gives the bytes, verified.
	Open(ctx context.Context, digest string) (*os.File, error)
	Has(digest string) (size uint64, ok bool)
	Delete(digest string) error
}

// Logs is where the consoles of this host's VMs, and the logs of their builds, are read.
type Logs interface {
	// Logs opens a log. It fails with fs.ErrNotExist when this host has no such log. Closing
	// the reader ends a Read under way.
	Logs(ctx context.Context, q LogQuery) (Log, error)
}

// LogQuery names a log of a VM, and the part of it to read.
type LogQuery struct {
	UID string
	// Build: the log of the VM's newest build instead of its console.
	Build bool
	// Follow: also what is written later, until ctx ends, the VM is removed from this host,
	// or the build has ended.
	Follow bool
	// Tail is how many of the last bytes to read; 0: all that is kept.
	Tail uint64
	// Position, if set, is that of an earlier Log of this host, which continues. If the VM has
	// another log now, all that is kept of that follows.
	Position string
}

// Log reads one log.
type Log interface {
	io.ReadCloser
	// Position returns where the next Read begins, in a form for this host only.
	Position() string
}

// Closures is what Nix built for the VMs of this host, for other hosts to copy.
type Closures interface {
	// Export writes a store path and all that it refers to as `nix-store
	// --export` does, and ends early with ctx. It fails with fs.ErrNotExist,
	// before it has written anything, when this host does not hold that path.
	Export(ctx context.Context, storePath string, w io.Writer) error
}
