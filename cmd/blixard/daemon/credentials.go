package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// openCredentials reads the node's key. A node without an identity gets a new key: with the old
// one, a server that lost its log would return under its old id.
func (d *daemon) openCredentials(id core.Identity, member bool) (err error) {
	dir := filepath.Join(d.cfg.DataDir, "tls")
	if member {
		err = os.RemoveAll(d.joinIDFile())
	} else if _, missing := os.Stat(d.joinIDFile()); missing != nil {
		err = os.RemoveAll(dir)
	}
	if err != nil {
		return err
	}
	const advice = "restore the directory, or delete it and blixard.db next to it, and join as a new node"
	d.tls, err = mtls.Open(dir)
	if err != nil {
		return &failure.Failure{Code: failure.ExitError, What: "cannot open the credentials in " + dir, Why: err.Error(), Next: advice}
	}
	d.guard = mtls.NewGuard(d.tls, d.log)
	d.tls.Distrusts = d.distrusts
	d.self.Key = d.tls.Key()
	if member && id.Key != d.self.Key {
		return &failure.Failure{Code: failure.ExitError, What: fmt.Sprintf("%s does not have the key of the node %s", dir, id.Name), Next: advice}
	}
	return nil
}

// joinIDFile returns a file that exists while the cluster may have admitted this node's key without the node knowing.
func (d *daemon) joinIDFile() string { return filepath.Join(d.cfg.DataDir, "joining") }

const (
	renewalInterval = time.Second
	// caWarning is how long before the end of the CA the log has warnings.
	caWarning = 90 * 24 * time.Hour
)

// keepCertificate renews the node's certificate until ctx ends.
func (d *daemon) keepCertificate(ctx context.Context) {
	var warned time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(renewalInterval):
		}
		err := d.renewCertificate(ctx)
		switch ca := d.tls.CA(); {
		case ctx.Err() != nil || time.Since(warned) < time.Hour:
		case err != nil:
			warned = time.Now()
			d.log.Warn("failed to renew this node's certificate; VMs are not affected", "expires", d.tls.Certificate().NotAfter, "error", err)
		case ca != nil && time.Until(ca.NotAfter) < caWarning:
			warned = time.Now()
			d.log.Warn("users can't connect after the cluster's CA expires: run 'blixard cluster ca replace'", "expires", ca.NotAfter)
		}
	}
}

// renewCertificate replaces the certificate if that is due. A server has the CA, so it needs no quorum.
func (d *daemon) renewCertificate(ctx context.Context) error {
	d.renewing.Lock()
	defer d.renewing.Unlock()
	st := d.Status()
	if st.Identity.ClusterID == "" || st.Removed {
		return nil
	}
	if !st.Identity.Server {
		return d.renewAtServer(ctx, st)
	}
	view, err := d.Read(ctx, true)
	if err != nil || view.Node(st.Identity.ID) == nil {
		return err
	}
	ca := gate.AuthorityOf(view)
	subject := gate.NodeSubject(st.Identity, view.Node(st.Identity.ID))
	if issuer := d.tls.CA(); issuer != nil && bytes.Equal(issuer.Raw, ca.Certificate) && !d.tls.NeedsRenewal(subject, time.Now()) {
		return nil
	}
	certificates, err := ca.Issue(subject, d.tls.Certificate().PublicKey, time.Now())
	if err != nil {
		return err
	}
	return d.tls.Install(certificates)
}

// renewAtServer renews the certificate of a host. The host also asks once an hour, because the CA may have changed.
func (d *daemon) renewAtServer(ctx context.Context, st core.Status) error {
	due := d.tls.NeedsRenewal(mtls.SubjectOf(d.tls.Certificate()), time.Now())
	// A host without a lease may be of an earlier generation, and its certificate must continue to state that.
	interval := time.Hour
	if due {
		interval = time.Minute
	}
	if time.Since(time.Unix(d.serversChanged.Load(), 0)) < 2*time.Minute { // a new CA follows an eviction
		interval = 15 * time.Second
	}
	if !st.Granted || time.Since(d.askedForCertificate) < interval {
		return nil
	}
	d.askedForCertificate = time.Now()
	c := client.Dial(backend.ServerAddresses(st), d.tls)
	defer c.Close()
	r, err := client.Service(c, logv1connect.NewMemberServiceClient).RenewCertificate(ctx, &logv1.RenewCertificateRequest{})
	if err != nil {
		return err
	}
	switch ca := mtls.FingerprintOf(r.Certificates); {
	case ca != d.tls.Fingerprint() && !d.guard.AcceptsCA(ca, contactsOf(st.Servers)):
		d.askedForCertificate = time.Now().Add(15*time.Second - interval)
		return errors.New("a server has another CA, and most servers do not confirm it")
	case ca == d.tls.Fingerprint() && !due:
		return nil
	}
	return d.tls.Install(r.Certificates)
}

func contactsOf(servers []*logv1.Node) (list []mtls.Contact) {
	for _, n := range servers {
		list = append(list, mtls.Contact{Name: n.Name, Address: n.Address, Key: n.Key})
	}
	return list
}

// distrusts reports whether key belongs to a stored server that may have been evicted, so that TLS must reject it.
func (d *daemon) distrusts(key string) bool {
	servers := d.Status().Servers
	if len(servers) < 2 || !slices.ContainsFunc(servers, func(n *logv1.Node) bool { return n.Key == key }) || key == d.tls.Key() {
		return false
	}
	return !d.guard.Accepts(key, func() []mtls.Contact { return contactsOf(servers) })
}

// trustedEndorsements returns the endorsements of a sender, up to the first one whose signer may have been evicted.
// Otherwise that server could return with a new key, as the leader of a server that has missed the eviction.
func trustedEndorsements(s core.Sender, stored []*logv1.Node, distrusts func(key string) bool) []core.Endorsement {
	if slices.ContainsFunc(stored, func(n *logv1.Node) bool { return n.Key == s.Key }) { // a stored server needs none
		return s.Endorsements
	}
	if i := slices.IndexFunc(s.Endorsements, func(e core.Endorsement) bool { return distrusts(e.Signer) }); i >= 0 {
		return s.Endorsements[:i]
	}
	return s.Endorsements
}

// screenMessage reports whether the node may get a message. A list of servers that a host must not accept is removed from it.
func (d *daemon) screenMessage(r core.Receive) bool {
	if d.distrusts(r.Sender.Key) {
		return false
	}
	var list *[]*logv1.Node
	if g := r.Envelope.GetGrant(); g != nil {
		list = &g.Servers
	} else if directory := r.Envelope.GetDirectory(); directory != nil {
		list = &directory.Servers
	} else {
		return true
	}
	st := d.Status()
	if st.Identity.Server || len(*list) == 0 {
		return true
	}
	changed := !slices.EqualFunc(*list, st.Servers, func(a, b *logv1.Node) bool { return a.Key == b.Key })
	stored := contactsOf(st.Servers)
	for i, s := range stored { // all servers may have moved, and their keys prove it
		if j := slices.IndexFunc(*list, func(n *logv1.Node) bool { return n.Key == s.Key }); j >= 0 {
			stored[i].Address = (*list)[j].Address
		}
	}
	if len(stored) > 1 && !d.guard.AcceptsList(stored) {
		*list = nil
		if changed {
			d.guard.WarnOfList()
		}
	} else if changed {
		d.serversChanged.Store(time.Now().Unix())
	}
	return !d.distrusts(r.Sender.Key) // the servers that have confirmed a list may have shown that its sender is evicted
}

// takeAdmission stores the credentials in the answer of a server, and returns the node's first batch.
func (d *daemon) takeAdmission(id core.Identity, m *logv1.AddMemberResponse) (core.Batch, error) {
	if err := errors.Join(d.tls.Install(m.GetCertificates()), d.tls.SetEndorsements(m.GetEndorsements())); err != nil {
		return core.Batch{}, err
	}
	id.ClusterID = m.ClusterId
	id.Generation = m.Generation
	id.ID = m.NodeId
	id.Name = m.Name
	id.Server = m.Server
	id.ServerSince = m.ServerSince
	return core.Join(id, m.Servers)
}
