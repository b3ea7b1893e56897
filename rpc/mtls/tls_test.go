package mtls

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func issued(t *testing.T, ca Authority, s Subject, at time.Time) *TLS {
	t.Helper()
	c := must(Open(t.TempDir()))
	if err := c.Install(must(ca.Issue(s, c.Certificate().PublicKey, at))); err != nil {
		t.Fatal(err)
	}
	return c
}

func serve(t *testing.T, c *TLS) string {
	l := must(Listen("127.0.0.1:0", c, func() []string { return nil }))
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			conn.(*tls.Conn).Handshake()
			conn.Close()
		}
	}()
	return l.Addr().String()
}

func TestClientsAcceptOnlyServersOfTheirCA(t *testing.T) {
	now := time.Now()
	ca := must(NewAuthority("", now))
	other := must(NewAuthority("", now))
	user := issued(t, ca, Subject{Kind: User}, now)
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(caFile, ca.PEM(), 0o600); err != nil {
		t.Fatal(err)
	}
	files := must(LoadTLS(filepath.Join(user.dir, certificateFile), filepath.Join(user.dir, keyFile), caFile))
	borrowed := issued(t, other, Subject{Kind: Server}, now)
	borrowed.pair.Load().Certificate[1] = ca.Certificate
	for name, node := range map[string]*TLS{
		"server":                        issued(t, ca, Subject{Kind: Server}, now),
		"expired server":                issued(t, ca, Subject{Kind: Server}, now.Add(-2*certificateLifetime)),
		"host with the name of servers": issued(t, ca, Subject{Kind: Host, Name: ServerName, Address: ServerName + ":1"}, now),
		"user":                          user,
		"server of another CA":          issued(t, other, Subject{Kind: Server}, now),
		"stranger that shows the CA":    borrowed,
		"self-signed":                   must(Open(t.TempDir())),
	} {
		address := serve(t, node)
		for i, client := range []*TLS{user, files, NewToken(ca, nil).TLS()} {
			conn, err := client.Dial(t.Context(), address, "h2")
			if (err == nil) != (name == "server") {
				t.Errorf("client %d, %s: %v", i, name, err)
			}
			if err == nil {
				conn.Close()
			}
		}
		if _, err := user.Probe(t.Context(), address, node.Key()); err != nil {
			t.Errorf("%s, by its key: %v", name, err)
		}
	}
}

func TestPortRequiresTLS13(t *testing.T) {
	if _, err := tls.Dial("tcp", serve(t, must(Open(t.TempDir()))), &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}); err == nil {
		t.Error("TLS 1.2 is accepted")
	}
}

func TestRenewalIsDueAfterTwoThirds(t *testing.T) {
	now := time.Now()
	s := Subject{Kind: Server, Name: "n1", Cluster: "c", Generation: 2, Address: "n1.example:1"}
	c := must(Open(issued(t, must(NewAuthority("", now)), s, now).dir))
	for days, want := range map[int]bool{-2: true, 0: false, 59: false, 61: true, 400: true} {
		if c.NeedsRenewal(s, now.Add(time.Duration(days)*day)) != want {
			t.Errorf("after %d days: want %t", days, want)
		}
	}
	s.Address = "10.0.0.1:1"
	if !c.NeedsRenewal(s, now) {
		t.Error("a new address needs no new certificate")
	}
}

func TestImportedCAMustBeUsable(t *testing.T) {
	now := time.Now()
	ca := must(NewAuthority("", now))
	whole := string(ca.PEM()) + string(encodePEM("PRIVATE KEY", ca.PrivateKey))
	leaf := issued(t, ca, Subject{Kind: Server}, now)
	if got := must(NewAuthority(whole, now)); !reflect.DeepEqual(got, ca) {
		t.Error("the CA has changed")
	}
	if _, err := NewAuthority(whole, now.Add(2*caLifetime)); err == nil {
		t.Error("an expired CA is accepted")
	}
	notCA := string(must(os.ReadFile(filepath.Join(leaf.dir, certificateFile)))) + string(must(os.ReadFile(filepath.Join(leaf.dir, keyFile))))
	for i, text := range []string{"nonsense", string(ca.PEM()), notCA} {
		if _, err := NewAuthority(text, now); err == nil {
			t.Errorf("text %d is accepted", i)
		}
	}
}

func TestEndorsementsHoldForOneKeyAndGeneration(t *testing.T) {
	a := must(Open(t.TempDir()))
	b := must(Open(t.TempDir()))
	if err := b.SetEndorsements(must(a.Endorse("c", 1, 5, 5, b.Key()))); err != nil {
		t.Fatal(err)
	}
	text := must(must(Open(b.dir)).Endorse("c", 1, 9, 9, "key"))
	if chain := VerifyEndorsements(text, "c", 1, "key"); len(chain) != 2 || chain[0].Signer() != b.Key() || chain[1].Signer() != a.Key() {
		t.Fatalf("the chain is %v", chain)
	}
	for i, chain := range [][]Endorsement{
		VerifyEndorsements(text, "d", 1, "key"), VerifyEndorsements(text, "c", 2, "key"), VerifyEndorsements(text, "c", 1, "other"),
		VerifyEndorsements(strings.Replace(text, `"Node":9`, `"Node":8`, 1), "c", 1, "key"),
		VerifyEndorsements(strings.Replace(text, `"Since":5`, `"Since":8`, 1), "c", 1, "key")[1:],
	} {
		if len(chain) > 0 {
			t.Errorf("forgery %d is accepted", i)
		}
	}
}

func TestParseTokenRejectsEachTruncation(t *testing.T) {
	token := NewToken(Authority{}, []string{"a:1"})
	text := token.String()
	if got := must(ParseToken(text + "\n")); !reflect.DeepEqual(got, token) {
		t.Errorf("%v, want %v", got, token)
	}
	for i := range text {
		if _, err := ParseToken(text[:i]); err == nil {
			t.Errorf("%q is accepted", text[:i])
		}
	}
}
