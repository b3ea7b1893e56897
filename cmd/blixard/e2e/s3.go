package e2e

import (
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// publishS3 starts an S3 server on loopback, and makes it available at the machine with a number in its LAN. It returns
// the target, and the variables with its keys.
func publishS3(t testing.TB, machine *netnstest.Namespace, number int) (target string, keys []string) {
	s3 := backuptest.S3(t)
	keys = []string{"AWS_ACCESS_KEY_ID=" + s3.Credentials.S3AccessKeyId, "AWS_SECRET_ACCESS_KEY=" + s3.Credentials.S3SecretAccessKey}
	return forwardS3(t, s3.Location, machine, number, func(*http.Request) {}), keys
}

// forwardS3 returns a target in the LAN of a machine that leads to a bucket on loopback. Each request waits for observe.
func forwardS3(t testing.TB, location string, machine *netnstest.Namespace, number int, observe func(*http.Request)) string {
	bucket := orPanic(url.Parse(strings.TrimPrefix(location, "s3:")))
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: bucket.Scheme, Host: bucket.Host})
	proxy.ErrorLog = log.New(io.Discard, "", 0) // faults break connections

	address := netnstest.Address(number) + ":9000"
	listener, _ := machine.Listen(address)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		observe(r)
		proxy.ServeHTTP(w, r)
	})}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { server.Close() })

	return "s3:http://" + address + bucket.Path
}
