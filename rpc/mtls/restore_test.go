package mtls

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestOnlyTheCAProvesANewerGeneration(t *testing.T) {
	now := time.Now()
	ca := must(NewAuthority("", now))
	node := issued(t, ca, Subject{Kind: Host, Cluster: "c", Generation: 5}, now)
	if !node.IsSuperseded(must(ca.ProveRestore("c", 6)), "c", 5) {
		t.Error("the proof of the next generation is rejected")
	}

	host := issued(t, ca, Subject{Kind: Host, Name: proofName, Cluster: "c", Generation: 6}, now)
	hostAsCA := Authority{Certificate: host.Certificate().Raw, PrivateKey: must(x509.MarshalPKCS8PrivateKey(host.pair.Load().PrivateKey))}
	for name, proof := range map[string][]byte{
		"a replay after the rejoin":        must(ca.ProveRestore("c", 5)),
		"the proof of an earlier restore":  must(ca.ProveRestore("c", 4)),
		"another cluster with the same CA": must(ca.ProveRestore("d", 6)),
		"another CA":                       must(must(NewAuthority("", now)).ProveRestore("c", 6)),
		"a proof that a host has signed":   must(hostAsCA.ProveRestore("c", 6)),
		"the certificate of that host":     host.Certificate().Raw,
		"nothing":                          nil,
	} {
		if node.IsSuperseded(proof, "c", 5) {
			t.Errorf("%s is accepted", name)
		}
	}
}
