package api

import (
	"bufio"
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// Membership changes which cluster a node belongs to. All methods are safe for concurrent use.
type Membership interface {
	// Init creates a cluster with this node as its only member.
	Init(ctx context.Context, bootstrap core.BootstrapConfig) error
	// Join makes this node a member of the cluster that has issued an invitation.
	Join(ctx context.Context, j Joining) error
	// ReachedHosts returns the ids of the hosts that answer this one through WireGuard.
	ReachedHosts() []uint64
	// OpenPort makes a server reachable from other machines, unless it has a port.
	OpenPort(ctx context.Context, advertise string) error
	// Restore starts the next generation of a cluster on this node, and takes ownership of backup.
	// localUser is the id of the restoring user.
	Restore(ctx context.Context, backup *cluster.State, localUser string) error
	// CheckTrial returns why this node can't begin a trial restore, or nil.
	CheckTrial() error
	// BeginTrial starts a trial restore on this node, and takes ownership of backup. start is when the user asked for it.
	BeginTrial(ctx context.Context, backup *cluster.State, start time.Time) error
	// TakeProof implements hostapi.ProofHandler.
	TakeProof(proof []byte, server string) bool
	// UnrestoredNodes describes each responding node that still belongs to an earlier generation of
	// the cluster.
	UnrestoredNodes(ctx context.Context, state *cluster.State) []string
	// Rejoin makes this node a member of the present generation of its cluster, by
	// Readmit at server.
	Rejoin(ctx context.Context, server, caFingerprint string) error
}

// Joining is a request to join a cluster. Most fields are those of JoinClusterRequest.
type Joining struct {
	Invitation         *mtls.Token
	Advertise          string
	Allow, AllowInputs []string
	// NeedsOwnName refuses the join if a member has the node's name. Otherwise a default name gets a number.
	NeedsOwnName bool
}

// HasFlags reports whether the request allows any VMs or inputs.
func (j Joining) HasFlags() bool { return len(j.Allow)+len(j.AllowInputs) > 0 }

type clusterService struct {
	editor
	membership Membership
	tls        *mtls.TLS
	version    string
	survey     *backend.Survey
	keys       *hostapi.Keys
}

// NewClusterService returns ClusterService of the public API. version is that of the program.
func NewClusterService(
	store backend.Store, changes *gate.Submitter, membership Membership, tls *mtls.TLS, version string,
	survey *backend.Survey, keys *hostapi.Keys,
) blixardv1connect.ClusterServiceHandler {
	return clusterService{editor{store, changes}, membership, tls, version, survey, keys}
}

func (s clusterService) GetCluster(ctx context.Context, req *blixardv1.GetClusterRequest) (*blixardv1.Cluster, error) {
	if err := s.store.Status().Behind; err != nil {
		return nil, err
	}
	if err := s.checkLocalViewer(ctx); err != nil {
		return nil, err
	}

	out := s.describeCluster(req)
	if !req.Brief {
		for _, id := range s.membership.ReachedHosts() {
			out.Status.ReachedHosts = append(out.Status.ReachedHosts, cluster.UIDOf(&logv1.Node{Id: id}))
		}
	}
	s.describeOutage(ctx, out.Status)

	hasCurrentState := out.Status.Quorum && out.Revision != 0
	if req.Rehearse && hasCurrentState {
		out.Status.Rehearsal = s.describeRehearsal(ctx)
		out.Status.Backups, out.Status.BackupAlerts = summarizeBackups(s.localState(ctx))
	}
	return out, nil
}

// describeRehearsal returns a line about the loss of any one node, or "" if that can't be predicted.
func (s clusterService) describeRehearsal(ctx context.Context) string {
	view, _ := s.store.Read(ctx, backend.Stale) // the status is useful without this line
	if view == nil {
		return ""
	}

	// VMs that wait for a restore have no host to lose, so a rehearsal would call them safe.
	if view.IsBeingRestored() {
		return ""
	}
	return describeSurvey(s.survey.Latest(ctx, view))
}

// statusTimeout limits the check of a role, because the status is most needed when servers don't respond.
const statusTimeout = time.Second

// checkLocalViewer returns why a caller at the Unix socket of a server may not view the cluster. A host answers each
// local user, because it shows only itself and its servers.
func (s clusterService) checkLocalViewer(ctx context.Context) error {
	caller := gate.CallerOf(ctx)
	self := s.store.Identity()
	if !caller.Local || self.ClusterID == "" || !self.Server {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	view, err := s.store.State(ctx, backend.Stale)
	if err == nil {
		err = apierr.From(view.Allowed(caller.Credential, access.View))
	}

	// The owner must be able to see why the server has no usable state.
	isDenied := apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	if caller.Owner && !isDenied {
		return nil
	}
	return err
}

// describeCluster returns this node's view of its cluster. req may be nil.
func (s clusterService) describeCluster(req *blixardv1.GetClusterRequest) *blixardv1.Cluster {
	st := s.store.Status()
	brief := req.GetBrief()
	status := &blixardv1.ClusterStatus{Node: st.Identity.Name, Quorum: st.Quorum, Version: s.version}
	status.ConfigurationPending = st.Identity.Host && !st.Removed && !st.FactsRecorded
	out := &blixardv1.Cluster{Id: st.Identity.ClusterID, Generation: st.Identity.Generation, Status: status}

	// A host has no state, only the contacts of the servers.
	nodes := st.Servers
	state := cluster.New()
	if st.Identity.Server && out.Id != "" {
		out.Revision = st.Applied
		status.CommittedRevision = st.Committed

		// A node that is stopping has no state to show.
		if view, err := s.store.Read(context.Background(), backend.Stale); err == nil && view != nil {
			state = view
			out.Revision = view.Revision()
			nodes = slices.Collect(view.Servers)
			if !brief {
				nodes = slices.Collect(view.Nodes)
			}
			if req.GetHash() {
				status.StateHash = fmt.Sprintf("%016x", view.Hash())
			}
		}
	}

	if ca := s.tls.CA(); ca != nil {
		status.CertificateExpireTime = timestamppb.New(s.tls.Certificate().NotAfter)
		status.CaExpireTime = timestamppb.New(ca.NotAfter)
	}

	summarized := nodes
	if brief {
		summarized = withSomeHosts(state, nodes)
	}
	status.Message = clusterSummary(st, summarized) + describeSuspendedVMs(st)
	if step := describeRestore(state); step != "" {
		status.Message += " " + step
	}
	if !brief {
		status.Message += describeMisfits(state)
	}

	for _, n := range nodes {
		status.Nodes = append(status.Nodes, resource.Node(state, n))

		// A host without a lease tries the servers in turn, so its leader is only a guess.
		if n.Id == st.Leader && st.Quorum {
			status.Leader = n.Name
		}
	}
	return out
}

// withSomeHosts returns the servers and the first few hosts of a state, because the summary may name a host that can
// become a server.
func withSomeHosts(state *cluster.State, servers []*logv1.Node) []*logv1.Node {
	const maxHosts = 17

	nodes := slices.Clone(servers)
	for node := range state.Nodes {
		if len(nodes) == len(servers)+maxHosts {
			break
		}
		if node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (s clusterService) GetRevision(context.Context, *blixardv1.GetRevisionRequest) (*blixardv1.GetRevisionResponse, error) {
	return &blixardv1.GetRevisionResponse{Revision: s.store.Status().Applied}, s.store.CheckMember()
}

func (s clusterService) CreateCluster(ctx context.Context, req *blixardv1.CreateClusterRequest) (*blixardv1.Cluster, error) {
	settings, refusal := resource.SettingsRecord(req.Settings)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	if err := s.checkNotMember(); err != nil {
		return nil, err
	}
	if err := checkAdvertise(req.Advertise); err != nil {
		return nil, err
	}

	if _, err := record.SettingsWithDefaults(settings); err != nil {
		return nil, apierr.Invalid("settings", err.Error(), "leave a field empty for its default")
	}
	if refusal := vmspec.ValidateNetwork(vmspec.DefaultNetwork, &logv1.NetworkSpec{Cidr: req.NetworkCidr}); refusal != nil {
		refusal.Field = "network_cidr"
		return nil, apierr.From(refusal)
	}

	ca, err := gate.NewAuthority(req.Ca)
	if err != nil {
		return nil, err
	}
	if req.Advertise != "" {
		if err := s.membership.OpenPort(ctx, req.Advertise); err != nil {
			return nil, err
		}
	}
	if err := s.membership.Init(ctx, core.BootstrapConfig{Settings: settings, CA: ca, NetworkCIDR: req.NetworkCidr}); err != nil {
		return nil, err
	}
	return s.describeCluster(nil), nil
}

func (s clusterService) JoinCluster(ctx context.Context, req *blixardv1.JoinClusterRequest) (*blixardv1.Cluster, error) {
	j := Joining{Advertise: req.Advertise, Allow: req.Allow, AllowInputs: req.AllowInputs}
	if err := s.checkMayJoin(gate.CallerOf(ctx), j); err != nil {
		return nil, err
	}
	if err := s.checkStillAdmin(ctx); err != nil {
		return nil, err
	}

	invitation, err := mtls.ParseToken(req.Token)
	if err != nil {
		return nil, apierr.Invalid("token", err.Error(), "copy the whole line that 'blixard node invite' prints")
	}
	if err := checkAdvertise(req.Advertise); err != nil {
		return nil, err
	}

	j.Invitation = invitation
	if err := s.membership.Join(ctx, j); err != nil {
		return nil, err
	}
	return s.describeCluster(nil), nil
}

// checkMayJoin returns why a caller may not make this node join a cluster.
func (s clusterService) checkMayJoin(caller gate.Caller, j Joining) error {
	// An admin of the cluster does not own the machine, and so can't move it to another cluster.
	if !caller.Local {
		return s.checkNotMember()
	}
	if j.HasFlags() && !caller.Owner {
		return apierr.PermissionDenied("only the owner of this node may allow VMs or inputs", "repeat the command with sudo")
	}
	return nil
}

// checkStillAdmin repeats the gate's decision for a call that replaces the node's state. The gate does not watch such
// a call, so its caller could hold the content back until long after the loss of the role.
func (s clusterService) checkStillAdmin(ctx context.Context) error {
	caller := gate.CallerOf(ctx)
	if caller.Owner || s.store.Identity().ClusterID == "" {
		return nil
	}
	return s.store.CheckWithFreshRetry(ctx, func(view *cluster.State) *logv1.Error { return view.Allowed(caller.Credential, access.Administer) })
}

func (s clusterService) RejoinCluster(ctx context.Context, req *blixardv1.RejoinClusterRequest) (*blixardv1.Cluster, error) {
	// The caller chooses the CA that the node trusts afterwards, and a remote admin does not own the machine.
	if !gate.CallerOf(ctx).Local {
		return nil, apierr.FailedPrecondition("a node can rejoin only at its Unix socket",
			"run the command on that machine, with --context local and without --server")
	}
	if err := s.checkStillAdmin(ctx); err != nil {
		return nil, err
	}
	if err := backend.CheckAddress("server", req.Server); err != nil {
		return nil, err
	}
	if err := s.membership.Rejoin(ctx, req.Server, req.CaFingerprint); err != nil {
		return nil, err
	}
	return s.describeCluster(nil), nil
}

func (s clusterService) RemoveNode(ctx context.Context, req *blixardv1.RemoveNodeRequest) (*blixardv1.Node, error) {
	if req.Evict && req.Name == s.store.Identity().Name {
		return nil, apierr.FailedPrecondition(req.Name+" can't evict itself", "send the request to another server")
	}

	if req.Off && req.UnreachableSince != nil {
		view, err := s.store.State(ctx, backend.Linearizable)
		if err != nil {
			return nil, err
		}
		if err := checkSameOutage(view.NodeByName(req.Name), req.UnreachableSince); err != nil {
			return nil, err
		}
	}

	op := &logv1.RemoveNodeOp{Name: req.Name, Lost: req.Lost || req.Evict, Off: req.Off, Evict: req.Evict}
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: op}})
}

func (s clusterService) GetSettings(ctx context.Context, _ *blixardv1.GetSettingsRequest) (*blixardv1.Settings, error) {
	view, err := s.store.State(ctx, backend.Stale) // also without a quorum
	if err != nil {
		return nil, err
	}
	return resource.Settings(view.Settings()), nil
}

func (s clusterService) UpdateSettings(ctx context.Context, req *blixardv1.UpdateSettingsRequest) (*blixardv1.Settings, error) {
	settings, refusal := resource.SettingsRecord(req.Settings)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}

	cmd := &logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: settings}}}
	return submitChange(ctx, s.changes, req, cmd, func(resp *logv1.Response) *blixardv1.Settings {
		return resource.Settings(resp.GetSettings())
	})
}

func (s clusterService) GetPins(ctx context.Context, req *blixardv1.GetPinsRequest) (*blixardv1.Pins, error) {
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}
	return resource.Pins(view.Meta().GetPins()), nil
}

func (s clusterService) SetPins(ctx context.Context, req *blixardv1.SetPinsRequest) (*blixardv1.Pins, error) {
	pins := resource.PinsRecord(req.Pins)
	if err := apierr.From(vmspec.ValidatePins(pins)); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_SetPins{SetPins: &logv1.SetPinsOp{Pins: pins}}}
	return submitChange(ctx, s.changes, req, cmd, func(*logv1.Response) *blixardv1.Pins { return resource.Pins(pins) })
}

// checkNotMember returns an error if this node is in a cluster.
func (s clusterService) checkNotMember() error {
	id := s.store.Identity()
	if id.ClusterID == "" {
		return nil
	}

	if err := s.store.Status().Behind; err != nil {
		return err
	}
	if s.store.Status().Removed {
		return backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION)
	}
	return apierr.FailedPrecondition(
		fmt.Sprintf("this node is in a cluster already (%s, as %s)", id.ClusterID, id.Name),
		"'blixard node invite' adds a machine to it; to join another cluster, run 'blixard cluster join TOKEN' on the node")
}

func checkAdvertise(address string) error {
	if address == "" {
		return nil
	}
	return backend.CheckAddress("advertise", address)
}

func (s clusterService) BackupCluster(
	ctx context.Context, req *blixardv1.BackupClusterRequest, stream *connect.ServerStream[blixardv1.BackupClusterResponse],
) error {
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return err
	}

	sender := chunk.Writer(func(data []byte) error { return stream.Send(&blixardv1.BackupClusterResponse{Data: data}) })
	w := bufio.NewWriterSize(sender, chunk.Size)
	header := &logv1.BackupHeader{CreateTime: timestamppb.Now(), Version: s.version}
	if err := view.WriteBackup(w, header); err != nil {
		return err
	}
	return w.Flush()
}
