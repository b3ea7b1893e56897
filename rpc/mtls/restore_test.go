package mtls

import (
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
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

func TestStoredServerShowsThatANodeHasMissedANewCA(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	next := successor(old)
	host := issued(t, old, Subject{Kind: Host, Generation: 5}, time.Now())
	for _, test := range []struct {
		name       string
		ca         Authority
		generation uint64
		want       bool
	}{
		{"the same CA", old, 5, false},
		{"a new CA", next, 5, true},
		{"a new CA of the restored cluster", next, 6, false},
	} {
		server := issued(t, test.ca, Subject{Kind: Server, Generation: test.generation}, time.Now())
		stored := []Contact{{Address: serve(t, server), Key: server.Key()}}
		if got := host.HasMissedNewCA(stored, 5); got != test.want {
			t.Errorf("%s: got %t", test.name, got)
		}
	}
}

func TestCAThatIsOnlyInMemoryIsNotStored(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	next := successor(old)
	host := issued(t, old, Subject{Kind: Host}, time.Now())
	certificates := must(next.Issue(Subject{Kind: Host}, host.Certificate().PublicKey, time.Now()))

	// A directory in the place of the file makes the write fail.
	file := filepath.Join(host.dir, certificateFile)
	if err := errors.Join(os.Remove(file), os.Mkdir(file, 0o700)); err != nil {
		t.Fatal(err)
	}
	if host.Install(certificates) == nil || host.HasStoredCA(next.Fingerprint()) {
		t.Error("the CA counts as stored after a failed write")
	}
	if err := errors.Join(os.Remove(file), host.Install(certificates)); err != nil || !host.HasStoredCA(next.Fingerprint()) {
		t.Errorf("the CA is not stored by the next attempt: %v", err)
	}
}
