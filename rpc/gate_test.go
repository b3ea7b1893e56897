package rpc

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
)

// BenchmarkGate measures the gate with an empty handler, and the request for a ticket over loopback.
func BenchmarkGate(b *testing.B) {
	leader, follower, host := &node{}, &node{}, &node{hostOnly: true}
	startCluster(b, newAuthority(b).nodeCert, leader, follower, host)
	requestTicket := func(b *testing.B) string {
		issued, err := follower.server.requestTicket(b.Context(), cluster.Use{Holder: follower.key, Purpose: logv1.Purpose_PURPOSE_LOG}, host.address)
		if err != nil {
			b.Fatal(err)
		}
		return issued.Signed
	}
	pass := func(at *node, path, ticket string) func(*testing.B) {
		return func(b *testing.B) {
			r, w := httptest.NewRequest(http.MethodGet, path, nil), httptest.NewRecorder()
			r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{follower.tls.Certificate()}}
			r.Header.Set(ticketHeader, ticket)
			gate := at.server.gate(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			for b.Loop() {
				if gate.ServeHTTP(w, r); w.Code != http.StatusOK {
					b.Fatal(w.Body)
				}
			}
		}
	}
	b.Run("key", pass(leader, blixardv1connect.VMServiceGetVMProcedure, ""))
	b.Run("ticket", pass(host, logsPath, requestTicket(b)))
	b.Run("issue", func(b *testing.B) {
		for b.Loop() {
			requestTicket(b)
		}
	})
}
