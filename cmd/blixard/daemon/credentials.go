package daemon

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// openCredentials reads the node's key. A node without an identity gets a new key: with the old
// one, a server that lost its log would return under its old id.
func (d *daemon) openCredentials(id core.Identity, isMember bool) error {
	dir := filepath.Join(d.cfg.DataDir, tlsDir)
	if isMember {
		if err := os.RemoveAll(d.joinIDFile()); err != nil {
			return fmt.Errorf("remove the marker of the finished join: %w", err)
		}
	} else if !d.mayHaveUnfinishedJoin() { // only the same key can repeat a join
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("remove the key of an earlier node: %w", err)
		}
	}

	const advice = "restore the directory, or delete it and blixard.db next to it, and join as a new node"
	credentials, err := mtls.Open(dir)
	if err != nil {
		return &failure.Failure{Code: failure.ExitError, What: "cannot open the credentials in " + dir, Why: err.Error(), Next: advice}
	}
	d.tls = credentials
	d.guard = mtls.NewGuard(d.tls, d.log)
	d.tls.Distrusts = d.distrusts
	d.self.Key = d.tls.Key()

	if isMember && id.Key != d.self.Key {
		return &failure.Failure{
			Code: failure.ExitError,
			What: fmt.Sprintf("%s does not have the key of the node %s", dir, id.Name),
			Next: advice,
		}
	}
	return nil
}

// joinIDFile returns a file that exists while the cluster may have admitted this node's key without the node knowing.
func (d *daemon) joinIDFile() string { return filepath.Join(d.cfg.DataDir, joinIDFileName) }

const joinIDFileName = "joining"

func (d *daemon) mayHaveUnfinishedJoin() bool {
	_, err := os.Stat(d.joinIDFile())
	return !errors.Is(err, os.ErrNotExist)
}

const (
	// renewalInterval is how often the daemon checks whether its certificate must be renewed.
	renewalInterval = time.Second
	// caWarning is how long before the end of the CA the log has warnings.
	caWarning = 90 * 24 * time.Hour
	// warningInterval is the shortest time between two warnings about certificates.
	warningInterval = time.Hour
)

// keepCertificate renews the node's certificate until ctx ends.
func (d *daemon) keepCertificate(ctx context.Context) {
	var lastWarning time.Time
	for ctxtime.Sleep(ctx, renewalInterval) {
		err := d.renewCertificate(ctx)
		if ctx.Err() != nil || time.Since(lastWarning) < warningInterval {
			continue
		}

		ca := d.tls.CA()
		switch {
		case err != nil:
			lastWarning = time.Now()
			d.log.Warn("failed to renew this node's certificate; VMs are not affected", "expires", d.tls.Certificate().NotAfter, "error", err)
		case ca != nil && time.Until(ca.NotAfter) < caWarning:
			lastWarning = time.Now()
			d.log.Warn("users can't connect after the cluster's CA expires: run 'blixard cluster ca replace'", "expires", ca.NotAfter)
		}
	}
}

// renewCertificate replaces the certificate if that is due.
func (d *daemon) renewCertificate(ctx context.Context) error {
	d.renewing.Lock()
	defer d.renewing.Unlock()

	status := d.Status()
	if status.Identity.ClusterID == "" || status.Removed {
		return nil
	}
	if status.Identity.Server {
		return d.renewWithOwnCA(ctx, status.Identity)
	}
	return d.renewAtServer(ctx, status)
}

// renewWithOwnCA renews the certificate of a server. A server has the CA, so it needs no quorum.
func (d *daemon) renewWithOwnCA(ctx context.Context, id core.Identity) error {
	view, err := d.Read(ctx, staleRead)
	if err != nil {
		return err
	}
	node := view.Node(id.ID)
	if node == nil {
		return nil
	}

	ca := gate.AuthorityOf(view)
	subject := gate.NodeSubject(id, node)
	if d.tls.HasStoredCA(ca.Fingerprint()) && !d.tls.NeedsRenewal(subject, time.Now()) {
		return nil
	}

	certificates, err := ca.Issue(subject, d.tls.Certificate().PublicKey, time.Now())
	if err != nil {
		return err
	}
	return d.tls.Install(certificates)
}

const (
	// askWhenDue and askForNewCA are the pauses between a host's attempts to get a certificate.
	askWhenDue  = time.Minute
	askForNewCA = 3 * time.Second
	// askTimeout bounds one attempt.
	askTimeout = 10 * time.Second
)

// renewAtServer renews the certificate of a host if it is due, or if the last Grant names another CA.
func (d *daemon) renewAtServer(ctx context.Context, status core.Status) error {
	// A host without a lease may be of an earlier generation, and its certificate must continue to state that.
	if !status.Granted {
		return nil
	}

	ca := hex.EncodeToString(status.CAHash)
	var pause time.Duration
	switch {
	case !d.tls.HasStoredCA(ca):
		pause = askForNewCA
	case d.tls.NeedsRenewal(mtls.SubjectOf(d.tls.Certificate()), time.Now()):
		pause = askWhenDue
	default:
		return nil
	}
	if time.Since(d.askedForCertificate) < pause {
		return nil
	}
	d.askedForCertificate = time.Now()

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	servers := client.Dial(backend.ServerAddresses(status), d.tls)
	defer servers.Close()
	response, err := memberService(servers).RenewCertificate(ctx, &logv1.RenewCertificateRequest{})
	if err != nil {
		return err
	}

	if mtls.FingerprintOf(response.Certificates) != ca {
		return errors.New("a server has issued a certificate of another CA than the leader's")
	}

	// The Grant may be from an evicted server, so it is not enough for a new CA.
	if ca != d.tls.Fingerprint() && !d.guard.AcceptsCA(ca, contactsOf(status.Servers)) {
		return errors.New("a server has another CA, and most servers do not confirm it")
	}
	return d.tls.Install(response.Certificates)
}

func contactsOf(servers []*logv1.Node) (list []mtls.Contact) {
	for _, n := range servers {
		list = append(list, mtls.Contact{Name: n.Name, Address: n.Address, Key: n.Key})
	}
	return list
}

// takeAdmission stores the credentials in the answer of a server, and returns the node's first batch.
func (d *daemon) takeAdmission(id core.Identity, admission *logv1.AddMemberResponse) (core.Batch, error) {
	installErr := d.tls.Install(admission.GetCertificates())
	endorseErr := d.tls.SetEndorsements(admission.GetEndorsements())
	if err := errors.Join(installErr, endorseErr); err != nil {
		return core.Batch{}, err
	}

	id.ClusterID = admission.ClusterId
	id.Generation = admission.Generation
	id.ID = admission.NodeId
	id.Name = admission.Name
	id.Server = admission.Server
	id.ServerSince = admission.ServerSince
	return core.Join(id, admission.Servers)
}
