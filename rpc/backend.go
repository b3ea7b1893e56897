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

// Backend is the node behind the handlers. All methods are safe for concurrent use. A *Refusal
// reaches the client unchanged, a context error with the matching code, and any other error as
// INTERNAL.
type Backend interface {
	// Do submits one mutation as a core.Request and waits for its core.Reply.
	// request_id, principal, payload_hash and op are filled in. A refusal by
	// Apply is in Response.Error, not in the error.
	Do(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error)
	// Read returns a frozen state: linearizable, or the local copy if stale is set. Only servers call
	// it.
	Read(ctx context.Context, stale bool) (*cluster.State, error)
	// One is a cheaper Read for a single VM. Only servers call it.
	One(ctx context.Context, name string, stale bool) (*cluster.One, error)
	// Await returns the local state once its revision exceeds after, or shortly before ctx ends. Only
	// servers call it.
	Await(ctx context.Context, after uint64) (*cluster.State, error)
	// Status must answer at any time, also before the node is in a cluster:
	// Identity.ClusterID is then empty.
	Status() core.Status
	// Init creates a cluster with this node as its only member.
	Init(ctx context.Context, settings *logv1.Settings, ca *logv1.Authority) error
	// Join makes this node a member of the cluster that has issued an invitation.
	Join(ctx context.Context, invitation *mtls.Token, advertise string) error
	// OpenPort makes a server reachable from other machines, unless it has a port.
	OpenPort(ctx context.Context, advertise string) error
	// Restore starts the next generation of a cluster on this node, and takes ownership of backup. The
	// result is how long VMs must wait before they start.
	Restore(ctx context.Context, backup *cluster.State, hostsOff bool) (time.Duration, error)
	// Outside returns a sentence for each responding node that still belongs to an earlier generation of
	// the cluster.
	Outside(ctx context.Context, state *cluster.State) []string
	// Rejoin makes this node a member of the present generation of its cluster, by
	// Readmit at server.
	Rejoin(ctx context.Context, server string) error
}

// Blobs is this node's store of artifacts, by their digest.
type Blobs interface {
	// Put stores the bytes of r durably. If size or digest don't match, Put fails and stores nothing. If
	// the artifact exists, r is not read.
	Put(ctx context.Context, r io.Reader, digest string, size uint64) error
	// Open returns the verified file of an artifact.
	Open(ctx context.Context, digest string) (*os.File, error)
	Has(digest string) (size uint64, ok bool)
	Delete(digest string) error
}

// Logs provides the console logs and build logs of this host's VMs.
type Logs interface {
	// Logs opens a log, or returns fs.ErrNotExist if this host doesn't have it. Closing the log
	// interrupts a Read.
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
	// Position, if set, resumes an earlier Log of this host. If the VM has a new log by now, that one is
	// read from its beginning.
	Position string
}

// Log reads one log.
type Log interface {
	io.ReadCloser
	// Position returns where the next Read begins, in a form for this host only.
	Position() string
}

// Closures exports the Nix builds of this host, for other hosts to copy.
type Closures interface {
	// Export writes a store path and its dependencies in the format of `nix-store --export`, until ctx
	// ends. If this host doesn't have the path, Export writes nothing and returns fs.ErrNotExist.
	Export(ctx context.Context, storePath string, w io.Writer) error
}
