package e2e

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestExportedCAVerifiesNodes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2)
	const caDays = 20 * 365
	n1.MustType("blixard cluster status", time.Now().UTC().AddDate(0, 0, caDays).Format("the CA 2006"))
	n1.MustType("blixard cluster ca > ca.pem")
	n1.MustShell("curl --fail --silent --show-error --noproxy '*' --cacert ca.pem https://" + n1.address + "/healthz")
}

func TestClusterUsesOwnIntermediateCA(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	template := func(name string) *x509.Certificate {
		return &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().AddDate(0, 0, -1), NotAfter: time.Now().AddDate(2, 0, 0),
			IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	}
	rootKey := orPanic(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	key := orPanic(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	certificate := encode("CERTIFICATE", orPanic(x509.CreateCertificate(rand.Reader, template("intermediate"), template("root"), key.Public(), rootKey)))
	n1 := bed.On("n1")
	putFile(t, n1.home+"/intermediate.pem", certificate)
	putFile(t, n1.home+"/intermediate.key", encode("PRIVATE KEY", orPanic(x509.MarshalPKCS8PrivateKey(key))))
	n1.MustType("cat intermediate.pem intermediate.key > own.pem")
	n1.MustType("blixard cluster init --ca own.pem")
	if got := n1.Must("cluster", "ca"); got != certificate {
		t.Errorf("the cluster has the CA %s", got)
	}
	bed.On("n2").Must("cluster", "join", n1.invite())
	n1.AwaitReady(2)
}

func TestUserTrustsReplacedCA(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2)
	user := bed.On("laptop")
	n1.Must(createTicker("web")...)
	login := func() { user.Must("login", strings.TrimSpace(n1.Must("user", "invite", "ann", "-o", "name"))) }
	login()
	before := n1.Must("cluster", "ca")
	n1.MustType("blixard cluster ca replace")
	n1.MustType("blixard cluster verify-access", "All nodes")
	if n1.Must("cluster", "ca") == before {
		t.Error("the CA is unchanged")
	}
	user.Fails(failure.ExitDenied, []string{"blixard context trust"}, "vm", "list")
	user.Must("context", "trust", strings.TrimSpace(n1.Must("cluster", "ca", "fingerprint")))
	user.AwaitRunning("web", `n\d`)
}

func TestAbsentHostAndUserReturnAfterEviction(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	host := bed.On("n4")
	host.Must("cluster", "join", n1.invite())
	n1.AwaitReady(4)
	for _, name := range []string{"laptop", "laptop2"} {
		bed.On(name).Must("login", strings.TrimSpace(n1.Must("user", "invite", name, "--role", "admin", "-o", "name")))
	}
	host.PowerOff()
	n1.enableBackups()
	r := bed.On("laptop").Fails(failure.ExitPartial, []string{"n4: "}, "node", "remove", "-y", "--evict", "n3")
	if !strings.Contains(r.out, "n3 is evicted") || !strings.Contains(r.out, "need a new repository") {
		t.Errorf("the eviction while a host is off: %v", r)
	}
	bed.On("n3").PowerOff()
	n1.AwaitOutput("a new repository is needed", "cluster", "status")
	n1.enableBackups()
	n1.AwaitOutput("Backups are on schedule", "cluster", "status")

	fingerprint := strings.TrimSpace(bed.On("laptop").Must("cluster", "ca", "fingerprint"))
	bed.On("laptop2").Fails(failure.ExitDenied, []string{"blixard context trust"}, "vm", "list")
	bed.On("laptop2").MustType("blixard context trust " + fingerprint)

	// Only one of the three servers that the host has stored remains.
	bed.On("laptop2").Must("node", "remove", "-y", "n2")
	bed.On("n2").PowerOff()
	host.PowerOn()
	host.Fails(failure.ExitConflict, []string{"--ca-fingerprint"}, "cluster", "rejoin", n1.address)
	host.MustType("blixard cluster rejoin " + n1.address + " --ca-fingerprint " + fingerprint)
	n1.AwaitReady(2)
}
