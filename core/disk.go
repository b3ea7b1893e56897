package core

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The layout of the disk:
//
//	meta   identity    Identity, as JSON
//	       servers     a Grant that contains only the list of servers
//	       hardstate   raftpb.HardState
//	       start       raftpb.SnapshotMetadata: the log begins after this entry
//	       starts      a Hello that contains only the start numbers
//	log    8 bytes, big endian: the index    raftpb.Entry
//	state  the keys of cluster.State
//
// The state's Meta record holds the applied index and the Raft configuration at that index, so one
// batch updates them together with the records.
var (
	keyIdentity  = []byte("identity")
	keyServers   = []byte("servers")
	keyHardState = []byte("hardstate")
	keyStart     = []byte("start")
	keyStarts    = []byte("starts")
)

// ErrDisk marks images that a node cannot start from.
var ErrDisk = errors.New("the data directory cannot be used")

func indexKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

// ReadIdentity returns the identity stored in image, or false if the node has not joined a cluster
// yet.
func ReadIdentity(image DiskContents) (Identity, bool, error) {
	for _, kv := range image[Meta] {
		if string(kv.Key) == string(keyIdentity) {
			var id Identity
			if err := json.Unmarshal(kv.Value, &id); err != nil {
				return Identity{}, false, fmt.Errorf("%w: decode the node's identity: %v", ErrDisk, err)
			}
			return id, true, nil
		}
	}
	return Identity{}, false, nil
}

func putOp(t Table, key, value []byte) Op {
	if value == nil {
		value = []byte{}
	}
	return Op{Table: t, Key: key, Value: value}
}

func putIdentity(id Identity) Op {
	b, err := json.Marshal(id)
	if err != nil {
		panic(err) // strings and numbers always encode
	}
	return putOp(Meta, keyIdentity, b)
}

func putMessage(t Table, key []byte, m proto.Message) Op {
	return putOp(t, key, encodeMessage(m))
}

// encodeMessage encodes deterministically, so the same seed produces the same bytes on the disk and
// the network.
func encodeMessage(m proto.Message) []byte { return logv1.Encode(m) }

// BootstrapConfig holds the choices for a new cluster. The zero value stands for the defaults.
type BootstrapConfig struct {
	Settings *logv1.Settings
	CA       *logv1.Authority
	// NetworkCIDR is the range of the default network. Empty: one that overlaps none of Routes.
	NetworkCIDR string
	// Routes are the destinations of the routes of the node's machine.
	Routes []string
}

// Refusal is an error that Apply has returned.
type Refusal struct{ Cause *logv1.Error }

func (r Refusal) Error() string { return r.Cause.Message + ": " + r.Cause.Advice }

// Bootstrap returns the first batch of the first node of a new cluster.
func Bootstrap(id Identity, f BootstrapConfig, now Time) (Batch, error) {
	settings, err := record.SettingsWithDefaults(f.Settings)
	if err != nil {
		return Batch{}, err
	}
	if !id.Server {
		return Batch{}, errors.New("the node that founds a cluster must be a server")
	}

	id.ID = cluster.FirstID
	state := cluster.New()
	initOp := &logv1.InitOp{
		ClusterId:   id.ClusterID,
		Generation:  id.Generation,
		Settings:    settings,
		Authority:   f.CA,
		NetworkCidr: f.NetworkCIDR,
		Node:        id.asServer(cluster.MaxClusterVersion),
	}
	initOp.Node.Routes = f.Routes

	// The first term has two entries: one creates the cluster, and the next makes this node its only voter.
	const initIndex = 1
	const term = 1
	resp := state.Apply(initIndex, term, &logv1.Command{WallTime: now.Wall, Op: &logv1.Command_Init{Init: initOp}})
	if resp.Error != nil {
		return Batch{}, Refusal{resp.Error}
	}
	state.Reconfigure(initIndex+1, term, []uint64{id.ID}, nil, nil)
	return firstBatch(id, state), nil
}

// asServer returns the operation that adds this node as a server that supports a cluster version.
func (id Identity) asServer(version uint32) *logv1.AddNodeOp {
	return &logv1.AddNodeOp{Name: id.Name, Address: id.Address, Server: true, Host: id.Host, MaxClusterVersion: version, Key: id.Key}
}

// Restoring has the options of Restore.
type Restoring struct {
	// MaxClusterVersion is the highest cluster version that the node supports.
	MaxClusterVersion uint32
	// LocalUser, Proof and Trial are those of RestoreOp.
	LocalUser string
	Proof     []byte
	Trial     *logv1.TrialStart
}

// Restore returns the identity and first batch of the node that starts a cluster's next generation
// from a backup. The batch erases everything else on the disk. The node must end its instances before it writes the batch.
//
// Restore modifies backup, which becomes the new state. If id.ID is 0, the node gets a new id.
func Restore(id Identity, backup *cluster.State, options Restoring, now Time) (Identity, Batch, error) {
	if !id.Server {
		return id, Batch{}, errors.New("the node that restores a cluster must be a server")
	}

	backupMeta := backup.Meta()
	index := backupMeta.Applied + cluster.RestoreGap
	term := backupMeta.AppliedTerm + 1
	op := &logv1.RestoreOp{
		NodeId:    id.ID,
		Node:      id.asServer(options.MaxClusterVersion),
		LocalUser: options.LocalUser,
		Proof:     options.Proof,
		Trial:     options.Trial,
	}
	cmd := &logv1.Command{LoggedTime: backupMeta.LoggedTime, WallTime: now.Wall, Op: &logv1.Command_Restore{Restore: op}}
	resp := backup.Apply(index, term, cmd)
	if resp.Error != nil {
		return id, Batch{}, Refusal{resp.Error}
	}
	if cause := backup.RestoredStateViolation(); cause != "" {
		return id, Batch{}, fmt.Errorf("a bug in Blixard prevents the restore: %s; report it with this message", cause)
	}

	id.ClusterID = backup.Meta().ClusterId
	if id.ID == 0 {
		id.ID = index // the id of a node is the index of its admission
	}
	id.Generation = backup.Meta().Generation

	backup.Reconfigure(index+1, term, []uint64{id.ID}, nil, nil)
	return id, firstBatch(id, backup), nil
}

// firstBatch returns the batch that initializes the disk of a sole voter with state. The log begins
// after that state, so servers that join later get a snapshot.
func firstBatch(id Identity, state *cluster.State) Batch {
	meta := state.Meta()
	hardState := &raftpb.HardState{
		Term:   proto.Uint64(meta.AppliedTerm),
		Vote:   proto.Uint64(id.ID),
		Commit: proto.Uint64(meta.Applied),
	}

	ops := append(wipeOps(),
		putIdentity(id),
		putMessage(Meta, keyHardState, hardState),
		putMessage(Meta, keyStart, startMeta(state)),
	)
	ops = append(ops, stateOps(state)...)
	return Batch{Seq: 1, Ops: ops}
}

// wipeOps returns operations that empty all tables, which may contain an earlier generation.
func wipeOps() []Op {
	return []Op{{Table: Meta, Range: true}, {Table: Log, Range: true}, {Table: State, Range: true}}
}

// Join returns the first batch of a node that a cluster has just admitted.
func Join(id Identity, servers []*logv1.Node) (Batch, error) {
	if id.ID == 0 || id.ClusterID == "" {
		return Batch{}, errors.New("the cluster has returned no identity")
	}

	ops := append(wipeOps(),
		putIdentity(id),
		putMessage(Meta, keyServers, &logv1.Grant{Servers: servers}),
	)
	return Batch{Seq: 1, Ops: ops}, nil
}

// startMeta returns the metadata of a log that begins after the last entry applied to s.
func startMeta(s *cluster.State) *raftpb.SnapshotMetadata {
	m := s.Meta()
	return &raftpb.SnapshotMetadata{
		Index:     proto.Uint64(m.Applied),
		Term:      proto.Uint64(m.AppliedTerm),
		ConfState: &raftpb.ConfState{Voters: m.Voters, Learners: m.Learners},
	}
}

func stateOps(s *cluster.State) (ops []Op) {
	s.Records(func(key string, value []byte) { ops = append(ops, putOp(State, []byte(key), value)) })
	return ops
}

// disk is the decoded DiskContents.
type disk struct {
	identity Identity
	servers  []*logv1.Node
	hard     *raftpb.HardState
	start    *raftpb.SnapshotMetadata
	entries  []*raftpb.Entry
	state    *cluster.State

	serversRevision uint64
	starts          []uint64
}

// readDisk decodes and checks an image. Its errors wrap ErrDisk.
func readDisk(image DiskContents) (*disk, error) {
	id, hasIdentity, err := ReadIdentity(image)
	if err != nil {
		return nil, err
	}
	if !hasIdentity {
		return nil, fmt.Errorf("%w: the node's identity is missing", ErrDisk)
	}

	d := &disk{identity: id, hard: &raftpb.HardState{}, start: &raftpb.SnapshotMetadata{}}
	if err := d.readMeta(image[Meta]); err != nil {
		return nil, err
	}

	d.state, err = cluster.Load(func(yield func(k, v []byte) bool) {
		for _, kv := range image[State] {
			if !yield(kv.Key, kv.Value) {
				return
			}
		}
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDisk, err)
	}
	return d, d.readLog(image[Log])
}

// readMeta decodes the records of the table Meta, except the identity.
func (d *disk) readMeta(records []KV) error {
	var servers logv1.Grant
	var starts logv1.Hello
	for _, kv := range records {
		var target proto.Message
		switch string(kv.Key) {
		case string(keyServers):
			target = &servers
		case string(keyHardState):
			target = d.hard
		case string(keyStart):
			target = d.start
		case string(keyStarts):
			target = &starts
		default:
			continue
		}
		if err := proto.Unmarshal(kv.Value, target); err != nil {
			return fmt.Errorf("%w: decode the record %q: %v", ErrDisk, kv.Key, err)
		}
	}

	d.starts = starts.Starts
	if len(servers.Servers) > 0 {
		d.servers = servers.Servers
		d.serversRevision = servers.ServersRevision
	}
	return nil
}

// readLog decodes the entries. They must have no gap, and must reach the applied index of the state.
func (d *disk) readLog(log []KV) error {
	next := d.start.GetIndex() + 1
	for _, kv := range log {
		e := &raftpb.Entry{}
		if err := proto.Unmarshal(kv.Value, e); err != nil {
			return fmt.Errorf("%w: decode a log entry: %v", ErrDisk, err)
		}
		if e.GetIndex() != next || string(kv.Key) != string(indexKey(next)) {
			return fmt.Errorf("%w: the log has entry %d in place of %d", ErrDisk, e.GetIndex(), next)
		}
		d.entries = append(d.entries, e)
		next++
	}

	if applied := d.state.Revision(); applied >= next || applied < d.start.GetIndex() {
		return fmt.Errorf("%w: the state is at entry %d, and the log has entries %d to %d", ErrDisk, applied, d.start.GetIndex()+1, next-1)
	}
	return nil
}
