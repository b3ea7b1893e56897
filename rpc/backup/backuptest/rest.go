package backuptest

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"testing"
)

// AppendOnlyREST starts rclone's server for restic, with a login and behind a private CA. It deletes at most locks.
func AppendOnlyREST(t testing.TB, deletesLocks bool) Target {
	t.Helper()
	credentials := newCredentials(t)
	credentials.RestUser = "blixard"
	credentials.RestPassword = "needs/@escapes"
	if _, err := exec.LookPath("rclone"); err != nil {
		t.Skip("rclone is not installed: run scripts/test-slow")
	}

	port := freePorts(t, 1)[0]
	address := "127.0.0.1:" + port
	serve(t, port, "rclone", "serve", "restic", "--append-only", "--addr", address,
		"--user", credentials.RestUser, "--pass", credentials.RestPassword, t.TempDir())

	routes := http.NewServeMux()
	routes.Handle("/", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address}))
	if !deletesLocks {
		routes.HandleFunc("DELETE /", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	}
	proxy := httptest.NewUnstartedServer(routes)
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0) // tests connect without the CA on purpose
	proxy.StartTLS()
	t.Cleanup(proxy.Close)

	credentials.CaCertificates = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw}))
	return Target{Location: "rest:" + proxy.URL + "/", Credentials: credentials}
}
