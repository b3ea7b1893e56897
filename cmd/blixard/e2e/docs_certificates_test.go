package e2e

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

var _ = documented("certificates.md", "Certificates", func(p *page) {
	n1 := p.startCluster(2)
	const caDays = 20 * 365
	p.Run("cluster status", time.Now().UTC().AddDate(0, 0, caDays).Format("the CA 2006"))
	p.Run("cluster ca")
	n1.MustShell("curl --fail --silent --show-error --noproxy '*' --cacert ca.pem https://" + n1.address + "/healthz")
})

var _ = documented("certificates.md", "Use your own CA", func(p *page) {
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
	n1 := p.On("n1")
	putFile(p.T, n1.home+"/intermediate.pem", certificate)
	putFile(p.T, n1.home+"/intermediate.key", encode("PRIVATE KEY", orPanic(x509.MarshalPKCS8PrivateKey(key))))
	p.RunRest()
	if got := n1.Must("cluster", "ca"); got != certificate {
		p.Errorf("the cluster has the CA %s", got)
	}
	p.On("n2").Must("cluster", "join", n1.invite())
	n1.AwaitReady(2)
})

var _ = documented("certificates.md", "Replace the CA", func(p *page) {
	n1 := p.startCluster(2)
	user := p.On("laptop")
	n1.Must(createTicker("web")...)
	login := func() { user.Must("login", strings.TrimSpace(n1.Must("user", "invite", "ann", "-o", "name"))) }
	login()
	before := n1.Must("cluster", "ca")
	p.Run("ca replace")
	if n1.Must("cluster", "ca") == before {
		p.Error("the CA is unchanged")
	}
	user.Fails(failure.ExitDenied, []string{"blixard context trust"}, "vm", "list")
	user.Must("context", "trust", strings.TrimSpace(n1.Must("cluster", "ca", "fingerprint")))
	user.AwaitRunning("web", `n\d`)
})

var _ = documented("certificates.md", "Evict a server", func(p *page) {
	n1 := p.startCluster(3)
	host := p.On("n4")
	host.Must("cluster", "join", n1.invite())
	n1.AwaitReady(4)
	for _, name := range []string{"laptop", "laptop2"} {
		p.On(name).Must("login", strings.TrimSpace(n1.Must("user", "invite", name, "--role", "admin", "-o", "name")))
	}
	host.PowerOff()
	n1.enableBackups()
	p.Run("remove --evict", "n3 is evicted", "need a new repository")
	p.On("n3").PowerOff()
	n1.AwaitOutput("a new repository is needed", "cluster", "status")
	n1.enableBackups()
	n1.AwaitOutput("Backups are on schedule", "cluster", "status")

	p.Fill("FINGERPRINT", strings.TrimSpace(p.On("laptop").Must("cluster", "ca", "fingerprint")))
	p.On("laptop2").Fails(failure.ExitDenied, []string{"blixard context trust"}, "vm", "list")
	p.Run("context trust")

	// Only one of the three servers that the host has stored remains.
	p.On("laptop2").Must("node", "remove", "-y", "n2")
	p.On("n2").PowerOff()
	host.PowerOn()
	host.Fails(failure.ExitConflict, []string{"--ca-fingerprint"}, "cluster", "rejoin", n1.address)
	p.Fill("ADDRESS", n1.address)
	p.Run("cluster rejoin")
	n1.AwaitReady(2)
})
