package mtls

import (
	"encoding/pem"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"
)

// successor returns a CA that has the notice of ca.
func successor(ca Authority) Authority {
	next := must(NewAuthority("", time.Now()))
	next.Notices = must(ca.Retire(next))
	return next
}

// servers starts a server for each CA. The zero value stands for a server that does not respond.
func servers(t *testing.T, cas ...Authority) (list []Contact) {
	for _, ca := range cas {
		s := Contact{Address: "127.0.0.1:1", Key: "off"}
		if ca.Certificate != nil {
			key := issued(t, ca, Subject{Kind: Server}, time.Now())
			s = Contact{Address: serve(t, key), Key: key.Key()}
		}
		list = append(list, s)
	}
	return list
}

func TestNodeDoesNotActOnTheWordOfAnEvictedServer(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	off := Authority{}
	next := successor(old)
	forged := successor(old)
	for name, c := range map[string]struct {
		cas                  []Authority // the last server is the suspect
		first, suspect, list bool
	}{
		"no eviction":                  {[]Authority{old, off, old}, true, true, true},
		"evicted":                      {[]Authority{next, next, old}, true, false, true},
		"evicted, with its own new CA": {[]Authority{next, next, forged}, true, false, true},
		"one remaining server is off":  {[]Authority{next, off, old}, true, false, false},
		"two new CAs":                  {[]Authority{next, off, forged}, false, false, false},
		"only the evicted one answers": {[]Authority{off, off, forged}, false, true, false},
	} {
		stored := servers(t, c.cas...)
		g := NewGuard(issued(t, old, Subject{Kind: Host}, time.Now()), slog.New(slog.DiscardHandler))
		accepts := func(i int) bool { return g.Accepts(stored[i].Key, func() []Contact { return stored }) }
		first := accepts(0)
		suspect := accepts(2)
		list := g.AcceptsList(stored)
		if first != c.first || suspect != c.suspect || list != c.list {
			t.Errorf("%s: the first server %v, the suspect %v, a list %v", name, first, suspect, list)
		}
		if g.AcceptsCA(forged.Fingerprint(), stored) {
			t.Errorf("%s: the node accepts the CA of the evicted server", name)
		}
	}
}

func TestOneOfTwoServersIntroducesNoOthers(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	for want, other := range map[bool]Authority{true: old, false: {}} {
		g := NewGuard(issued(t, old, Subject{Kind: Host}, time.Now()), slog.New(slog.DiscardHandler))
		stored := servers(t, old, other)
		g.Accepts(stored[0].Key, func() []Contact { return stored })
		if g.AcceptsList(stored) != want {
			t.Errorf("the other server responds: %t, and the list is accepted: %t", want, !want)
		}
	}
}

func TestClientEndsItsTrustAtTheNoticeOfItsCA(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	next := successor(successor(old))
	user := issued(t, old, Subject{Kind: User}, time.Now())
	list := servers(t, old, next, next)
	user.ConfirmWith([]string{list[0].Address, list[1].Address, list[2].Address})
	for _, command := range []func() *TLS{func() *TLS { return user }, func() *TLS { return must(Open(user.dir)) }} {
		if _, err := command().Dial(t.Context(), list[0].Address, "h2"); !errors.Is(err, ErrReplaced) {
			t.Errorf("a connection to the evicted server: %v", err)
		}
	}
	if err := user.Install(must(next.Issue(Subject{Kind: User}, user.Certificate().PublicKey, time.Now()))); err != nil || must(Open(user.dir)).Replaced() {
		t.Errorf("the client does not trust the new CA: %v", err)
	}

	// The evicted server has the certificate of the new CA, but not its key.
	forged := old
	forged.Notices = [][]byte{append(next.Certificate[:len(next.Certificate):len(next.Certificate)], next.Notices[0][len(old.Certificate):]...)}
	if retires(issued(t, forged, Subject{Kind: Server}, time.Now()).Certificate(), next.Fingerprint()) {
		t.Error("the old CA can end the trust in the new one")
	}
	if _, err := next.Retire(old); err == nil {
		t.Error("an earlier CA can return")
	}
}

func TestRenewalIntroducesNoOtherCA(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	forged := must(NewAuthority("", time.Now()))
	user := issued(t, old, Subject{Kind: User}, time.Now())
	issue := func(ca Authority) []byte {
		return must(ca.Issue(Subject{Kind: User}, user.Certificate().PublicKey, time.Now()))
	}
	leaf, rest := pem.Decode(issue(forged))
	decoy := pem.EncodeToMemory(&pem.Block{Type: "DECOY", Bytes: old.Certificate})
	for i, certificates := range [][]byte{issue(forged), slices.Concat(pem.EncodeToMemory(leaf), decoy, rest), slices.Concat(decoy, old.PEM(), issue(forged))} {
		if err := user.Renew(certificates); !errors.Is(err, ErrReplaced) || user.Fingerprint() != old.Fingerprint() {
			t.Errorf("answer %d: %v", i, err)
		}
	}
	if err := user.Renew(issue(old)); err != nil {
		t.Error(err)
	}
}

func TestRecordedServerEndsTheTrustOfAClientThatListsOnlyTheEvictedOne(t *testing.T) {
	old := must(NewAuthority("", time.Now()))
	user := issued(t, old, Subject{Kind: User}, time.Now())
	list := servers(t, old, successor(old))
	user.ConfirmWith([]string{list[0].Address})
	user.Consult(list[0])
	if user.Replaced() {
		t.Fatal("a server without a notice has ended the trust")
	}
	user.Consult(list[1])
	if err := user.Renew(must(old.Issue(Subject{Kind: User}, user.Certificate().PublicKey, time.Now()))); err == nil || !must(Open(user.dir)).Replaced() {
		t.Errorf("the client still trusts the old CA: %v", err)
	}
}
