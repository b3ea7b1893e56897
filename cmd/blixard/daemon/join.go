package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
)

// invitationFile returns the file with the hash of the invitation with which the node has joined.
func (d *daemon) invitationFile() string { return filepath.Join(d.cfg.DataDir, "invitation") }

// Join makes this node a member of an existing cluster. Until a server admits the node, a failure leaves the
// node as it was, unless the cluster is a newer generation of its own.
func (d *daemon) Join(ctx context.Context, j api.Joining) (err error) {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	first := j.Invitation.Addresses[0]
	spent, _ := os.ReadFile(d.invitationFile())
	isRepeat := d.live.Load() != nil && string(spent) == j.Invitation.Hash() && !d.Status().Removed
	if d.ended {
		return context.Canceled
	}
	if err := d.checkAllowed(j, isRepeat); err != nil || isRepeat {
		return err
	}

	d.rejoining.Store(true)
	defer d.rejoining.Store(false)
	restorePort, err := d.borrowPort(j.Advertise, first)
	defer func() {
		if err != nil {
			restorePort()
		}
	}()
	if err != nil {
		return err
	}
	if client.IsLoopback(d.self.Address) && !client.IsLoopback(first) {
		return failedPrecondition("the servers can't reach this node at "+d.self.Address, d.addressAdvice())
	}
	target, err := d.checkConnections(ctx, j.Invitation.Addresses, d.tls.WithToken(j.Invitation))
	if err != nil {
		return err
	}
	if err := checkClock(target, time.Now()); err != nil {
		return err
	}

	defer d.leaving.Store(false)
	admission, err := d.enrol(ctx, target, j)
	if err != nil {
		return err
	}
	was := d.live.Load()    // the node of an empty cluster runs until its successor is admitted
	restorePort = func() {} // the cluster has recorded the address
	if was != nil || j.HasFlags() {
		if err := d.replaceAllowed(j); err != nil {
			return err
		}
	}
	if was != nil {
		if err := d.forgetCluster(was); err != nil {
			return err
		}
	}

	batch, err := d.takeAdmission(d.self, admission)
	if err = cmp.Or(err, durable.WriteFile(d.invitationFile(), []byte(j.Invitation.Hash()), 0o600), CancelShutdown(d.cfg, io.Discard)); err != nil {
		return err
	}
	d.self.Name = admission.Name
	return d.enterCluster(batch)
}

// enrol returns the admission of this node: under its old id to its restored cluster, and otherwise as a new node.
func (d *daemon) enrol(ctx context.Context, target *logv1.CheckAdmissionResponse, j api.Joining) (*logv1.AddMemberResponse, error) {
	admission, err := d.rejoinInvited(ctx, target, j)
	if admission != nil || err != nil {
		return admission, err
	}

	if d.Status().Identity.ClusterID != "" {
		if err := d.prepareToLeave(ctx, d.live.Load(), target, j); err != nil {
			return nil, err
		}
	}

	// The start of the node repeats this. But by then the cluster lists the new node, as if the old one were gone.
	if f := d.endEarlierInstances(d.Status().Identity); f != nil {
		return nil, failedPrecondition(f.What+": "+f.Why, f.Next)
	}
	return d.requestAdmission(ctx, j.Invitation)
}

// requestAdmission spends an invitation. The same key can repeat that.
func (d *daemon) requestAdmission(ctx context.Context, invitation *mtls.Token) (*logv1.AddMemberResponse, error) {
	routes, err := d.machineRanges()
	if err = cmp.Or(err, durable.WriteFile(d.joinIDFile(), nil, 0o600)); err != nil {
		return nil, err
	}
	c := client.Dial(invitation.Addresses, d.tls.WithToken(invitation))
	defer c.Close()
	r, err := client.Service(c, logv1connect.NewMemberServiceClient).AddMember(ctx, &logv1.AddMemberRequest{
		Name: d.cfg.Name, AnyName: d.cfg.AnyName, Address: d.self.Address,
		Server: d.self.Server, Host: d.self.Host, Level: cluster.Level, Routes: routes})
	if err != nil {
		return nil, notAdmitted(strings.Join(invitation.Addresses, ", "), err)
	}
	return r, nil
}

// notAdmitted returns why a server did not admit this node. The code is never UNAVAILABLE for a failed
// connection, which would mean that this node could not be asked.
func notAdmitted(server string, err error) error {
	if detail, _ := apierr.Refused(err); detail != nil {
		return &apierr.Refusal{Detail: detail}
	}
	what := "cannot ask " + server + " to admit this node: "
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		f := failure.AsFailure(err)
		return failedPrecondition(what+f.Error(), f.Next)
	}
	return failedPrecondition(what+backend.DescribeDial(err),
		"check that a server runs there, and allow TCP from this machine to port "+portOf(server)+" of the servers; then repeat the command")
}

// portOf returns the port of the last address in a list.
func portOf(addresses string) string { return addresses[strings.LastIndexByte(addresses, ':')+1:] }

// checkTimeout limits one call of CheckAdmission, in which a server makes connections of its own.
const checkTimeout = 20 * time.Second

// checkConnections returns an error unless this node and each running server can connect to each other. The
// result is the answer of one of the given servers.
func (d *daemon) checkConnections(ctx context.Context, servers []string, t *mtls.TLS) (*logv1.CheckAdmissionResponse, error) {
	call := func(server string, list bool) (*logv1.CheckAdmissionResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		c := client.Dial([]string{server}, t)
		defer c.Close()
		request := &logv1.CheckAdmissionRequest{Address: d.self.Address, ListServers: list}
		return client.Service(c, logv1connect.NewMemberServiceClient).CheckAdmission(ctx, request)
	}
	var first *logv1.CheckAdmissionResponse
	var refusal error
	for _, server := range servers {
		var err error
		if first, err = call(server, true); err == nil {
			break
		} else if refusal == nil || !isUnanswered(err) { // any answer explains more than a server that is off
			refusal = notAdmitted(server, err)
		}
	}
	if first == nil {
		return nil, refusal
	}
	if first.Failure != "" {
		return nil, d.notReached(first)
	}
	for _, n := range first.Servers {
		r, err := call(n.Address, false)
		if err != nil && isUnanswered(err) {
			return nil, notAdmitted(n.Name+" at "+n.Address, err)
		}
		if r.GetFailure() != "" { // any other error is that of an unhealthy server, which must not prevent its replacement
			return nil, d.notReached(r)
		}
	}
	return first, nil
}

// isUnanswered reports whether a call has failed without an answer or a certificate of the server.
func isUnanswered(err error) bool {
	return !connect.IsWireError(err) && !errors.As(err, new(*tls.CertificateVerificationError))
}

// notReached returns the error for a server that can't connect to this node.
func (d *daemon) notReached(r *logv1.CheckAdmissionResponse) error {
	return failedPrecondition(fmt.Sprintf("the server %s can't connect to this node at %s: %s", r.Server, d.self.Address, r.Failure),
		"allow TCP and UDP from the other nodes to port "+portOf(d.self.Address)+" of this machine, and repeat the command; "+
			"if they reach it at another address, "+d.addressAdvice())
}

// addressAdvice returns how a user gives this node another address.
func (d *daemon) addressAdvice() string {
	if d.canMovePort() {
		return "add --advertise HOST:PORT"
	}
	return "restart the node with another address: see 'blixard serve --help'"
}

// maxClockSkew is how much earlier than its creation a certificate is valid.
const maxClockSkew = 24 * time.Hour

// checkClock rejects a clock with which one node would issue certificates that are not valid for the other's users.
func checkClock(server *logv1.CheckAdmissionResponse, now time.Time) error {
	theirs := time.Unix(0, server.WallTime)
	if now.Sub(theirs).Abs() <= maxClockSkew {
		return nil
	}
	return failedPrecondition(fmt.Sprintf("the clock of this machine shows %s, and that of the server %s shows %s",
		failure.ClockText(now), server.Server, failure.ClockText(theirs)), failure.ClockAdvice)
}

// AllowStore changes the values of --allow and --allow-input that commands have stored for the node.
type AllowStore interface {
	// IsUsed reports whether the node gets its flags from the store.
	IsUsed() bool
	// Replace stores other values, and applies them to the node's Config.
	Replace(allow, inputs []string) error
}

func (d *daemon) hasAllowStore() bool { return d.cfg.AllowStore != nil && d.cfg.AllowStore.IsUsed() }

// checkAllowed returns an error if a join has flags that the node lacks, and can't get.
func (d *daemon) checkAllowed(j api.Joining, isMember bool) error {
	var missing []string
	for _, kind := range j.Allow {
		if !slices.Contains(d.cfg.Allow, kind) {
			missing = append(missing, "--allow="+kind)
		}
	}
	for _, input := range j.AllowInputs {
		if !slices.Contains(d.cfg.Nix.AllowInputs, input) {
			missing = append(missing, "--allow-input="+input)
		}
	}
	if list := strings.Join(missing, " "); list != "" && (isMember || !d.hasAllowStore()) {
		return failedPrecondition(list+" can't be applied: the node is already running with other settings",
			"add that to the node's configuration or its 'blixard serve', restart the node, and repeat the command")
	}
	next := *d.cfg
	next.Allow = j.Allow
	next.Nix.AllowInputs = j.AllowInputs
	if err := next.Validate(); err != nil {
		return apierr.Invalid("", err.Error(), "")
	}
	return nil
}

func (d *daemon) replaceAllowed(j api.Joining) error {
	if !d.hasAllowStore() {
		return nil
	}
	return d.cfg.AllowStore.Replace(j.Allow, j.AllowInputs)
}
