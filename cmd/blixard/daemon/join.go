package daemon

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
)

// spentFileName, in the data directory, has the hash of the invitation with which the node has joined.
const spentFileName = "invitation"

func (d *daemon) spentFile() string { return filepath.Join(d.cfg.DataDir, spentFileName) }

// Join makes this node a member of an existing cluster. Until a server admits the node, a failure leaves the
// node as it was, unless the cluster is a newer generation of its own.
func (d *daemon) Join(ctx context.Context, joining api.Joining) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	return d.join(ctx, joining)
}

// join is Join for a caller that holds lifecycleMu.
func (d *daemon) join(ctx context.Context, joining api.Joining) error {
	if d.ended {
		return context.Canceled
	}

	isRepeat := d.hasJoinedWith(joining.Invitation)
	if err := d.checkAllowed(joining, isRepeat); err != nil {
		return err
	}
	if isRepeat {
		return nil
	}

	d.rejoining.Store(true)
	defer d.rejoining.Store(false)
	defer d.leaving.Store(false) // enrol may set it

	// The port is final only with the admission, in which the cluster records the address.
	restorePort, err := d.borrowPort(joining.Advertise, joining.Invitation.Addresses[0])
	if err != nil {
		restorePort()
		return err
	}
	admission, err := d.checkAndEnrol(ctx, joining)
	if err != nil {
		restorePort()
		return err
	}

	return d.finishJoin(joining, admission)
}

// hasJoinedWith reports whether the node is a member of its cluster because of an invitation.
func (d *daemon) hasJoinedWith(invitation *mtls.Token) bool {
	if d.live.Load() == nil || d.Status().Removed {
		return false
	}
	spent, _ := os.ReadFile(d.spentFile()) // missing if the node has never joined
	return string(spent) == invitation.Hash()
}

// checkAndEnrol checks the connections and the clock, which changes nothing, and then calls enrol.
func (d *daemon) checkAndEnrol(ctx context.Context, joining api.Joining) (*logv1.AddMemberResponse, error) {
	servers := joining.Invitation.Addresses
	if client.IsLoopback(d.self.Address) && !client.IsLoopback(servers[0]) {
		return nil, unreached("the servers can't reach this node at "+d.self.Address, d.addressAdvice())
	}
	target, err := d.checkConnections(ctx, servers, d.tls.WithToken(joining.Invitation))
	if err != nil {
		return nil, err
	}
	if err := checkClock(target, time.Now()); err != nil {
		return nil, err
	}

	return d.enrol(ctx, target, joining)
}

// finishJoin starts the node that a server has admitted.
func (d *daemon) finishJoin(joining api.Joining, admission *logv1.AddMemberResponse) error {
	// The node of an empty cluster has run until now, so that a failed join leaves it as it was.
	old := d.live.Load()
	if old != nil || joining.HasFlags() {
		if err := d.replaceAllowed(joining); err != nil {
			return err
		}
	}
	if old != nil {
		if err := d.forgetCluster(old); err != nil {
			return err
		}
	}

	batch, err := d.takeAdmission(d.self, admission)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(d.spentFile(), []byte(joining.Invitation.Hash()), 0o600); err != nil {
		return fmt.Errorf("record the invitation: %w", err)
	}
	if err := CancelShutdown(d.cfg, io.Discard); err != nil {
		return err
	}

	d.selfMu.Lock()
	d.self.Name = admission.Name
	d.selfMu.Unlock()
	return d.enterCluster(batch)
}

// enrol returns the admission of this node: under its old id to its restored cluster, and otherwise as a new node.
func (d *daemon) enrol(ctx context.Context, target *logv1.CheckAdmissionResponse, joining api.Joining) (*logv1.AddMemberResponse, error) {
	admission, err := d.rejoinInvited(ctx, target, joining)
	if admission != nil || err != nil {
		return admission, err
	}

	if d.Status().Identity.ClusterID != "" {
		if err := d.prepareToLeave(ctx, d.live.Load(), target, joining); err != nil {
			return nil, err
		}
	}

	// The start of the node ends these VMs too. But by then the cluster lists the new node, as if the old one were gone.
	if problem := d.endEarlierInstances(d.Status().Identity); problem != nil {
		return nil, failedPrecondition(problem.What+": "+problem.Why, problem.Next)
	}
	return d.requestAdmission(ctx, joining)
}

// requestAdmission spends an invitation. The same key can repeat that.
func (d *daemon) requestAdmission(ctx context.Context, joining api.Joining) (*logv1.AddMemberResponse, error) {
	invitation := joining.Invitation
	routes, err := d.machineRanges()
	if err != nil {
		return nil, err
	}
	// The answer may be lost, so the key must survive a restart from now on.
	if err := durable.WriteFile(d.joinIDFile(), nil, 0o600); err != nil {
		return nil, fmt.Errorf("record the beginning of the join: %w", err)
	}

	servers := client.Dial(invitation.Addresses, d.tls.WithToken(invitation))
	defer servers.Close()
	admission, err := memberService(servers).AddMember(ctx, &logv1.AddMemberRequest{
		Name:              d.cfg.Name,
		AnyName:           d.cfg.AnyName && !joining.NeedsOwnName,
		Address:           d.self.Address,
		Server:            d.self.Server,
		Host:              d.self.Host,
		MaxClusterVersion: cluster.MaxClusterVersion,
		Routes:            routes,
	})
	if err != nil {
		return nil, notAdmitted(strings.Join(invitation.Addresses, ", "), err)
	}
	return admission, nil
}

// unreachedError is the refusal for a failed connection between this node and a server. Its advice is for a command, so
// selfJoin replaces it.
type unreachedError struct{ error }

func (e unreachedError) Unwrap() error { return e.error }

func unreached(message, advice string) error {
	return unreachedError{failedPrecondition(message, advice)}
}

// notAdmitted returns why a server did not admit this node. The code is never UNAVAILABLE for a failed
// connection, which would mean that this node could not be asked.
func notAdmitted(server string, err error) error {
	if detail, _ := apierr.Refused(err); detail != nil {
		return &apierr.Refusal{Detail: detail}
	}

	what := "cannot ask " + server + " to admit this node: "
	if isCertificateError(err) {
		explained := failure.AsFailure(err)
		if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired { // a wrong clock
			return failedPrecondition(what+explained.Error(), explained.Next)
		}
		return unreached(what+explained.Error(), explained.Next)
	}
	return unreached(what+backend.DescribeDial(err),
		"check that a server runs there, and allow TCP from this machine to port "+portOf(server)+" of the servers; then repeat the command")
}

// portOf returns the port of the last address in a list.
func portOf(addresses string) string { return addresses[strings.LastIndexByte(addresses, ':')+1:] }

// checkTimeout limits one call of CheckAdmission, in which a server makes connections of its own.
const checkTimeout = 20 * time.Second

// checkConnections returns an error unless this node and each running server can connect to each other. The
// result is the answer of one of the given servers.
func (d *daemon) checkConnections(ctx context.Context, servers []string, credentials *mtls.TLS) (*logv1.CheckAdmissionResponse, error) {
	first, err := d.checkFirstServer(ctx, servers, credentials)
	if err != nil {
		return nil, err
	}
	if first.GetFailure() != "" {
		return nil, d.notReached(first)
	}

	for _, server := range first.GetServers() {
		request := &logv1.CheckAdmissionRequest{Address: d.self.Address}
		answer, err := checkAdmission(ctx, server.Address, credentials, request)
		// Any other error is that of an unhealthy server, which must not prevent its replacement.
		if err != nil && isUnanswered(err) {
			return nil, notAdmitted(server.Name+" at "+server.Address, err)
		}
		if answer.GetFailure() != "" {
			return nil, d.notReached(answer)
		}
	}
	return first, nil
}

// checkFirstServer returns the answer of the first of servers whose call succeeds, with the list of all running servers.
func (d *daemon) checkFirstServer(ctx context.Context, servers []string, credentials *mtls.TLS) (*logv1.CheckAdmissionResponse, error) {
	var refusal error
	for _, server := range servers {
		request := &logv1.CheckAdmissionRequest{Address: d.self.Address, ListServers: true}
		answer, err := checkAdmission(ctx, server, credentials, request)
		if err == nil {
			return answer, nil
		}

		// Any answer explains more than a server that is off.
		if refusal == nil || !isUnanswered(err) {
			refusal = notAdmitted(server, err)
		}
	}
	return nil, refusal
}

// checkAdmission calls CheckAdmission at one server.
func checkAdmission(ctx context.Context, server string, credentials *mtls.TLS, request *logv1.CheckAdmissionRequest) (*logv1.CheckAdmissionResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c := client.Dial([]string{server}, credentials)
	defer c.Close()
	return memberService(c).CheckAdmission(ctx, request)
}

// isUnanswered reports whether a call has failed without an answer or a certificate of the server.
func isUnanswered(err error) bool {
	return !connect.IsWireError(err) && !isCertificateError(err)
}

func isCertificateError(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}

// notReached returns the error for a server that can't connect to this node.
func (d *daemon) notReached(answer *logv1.CheckAdmissionResponse) error {
	return unreached(fmt.Sprintf("the server %s can't connect to this node at %s: %s", answer.Server, d.self.Address, answer.Failure),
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

	message := fmt.Sprintf("the clock of this machine shows %s, and that of the server %s shows %s",
		failure.ClockText(now), server.Server, failure.ClockText(theirs))
	return failedPrecondition(message, failure.ClockAdvice)
}
