package egress

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
)

func TestProxyReachesOnlyAllowedServers(t *testing.T) {
	start := func(allowed Allowed, next *url.URL) *url.URL {
		p, err := StartProxy(t.Context(), allowed, http.ProxyURL(next))
		if err != nil {
			t.Fatal(err)
		}
		return p.URL
	}
	teapot := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	for _, server := range []*httptest.Server{httptest.NewServer(teapot), httptest.NewTLSServer(teapot)} {
		defer server.Close()
		listed := Allowed{server.Listener.Addr().String()}
		open := start(listed, nil)
		closed := start(nil, nil)
		for name, c := range map[string]struct {
			proxy   *url.URL
			reaches bool
		}{
			"listed":                   {open, true},
			"listed without a port":    {start(Allowed{"127.0.0.1"}, nil), true},
			"listed with another port": {start(Allowed{"127.0.0.1:1"}, nil), false},
			"not listed":               {closed, false},
			"without the password":     {&url.URL{Scheme: "http", Host: open.Host}, false},
			"through two proxies":      {start(listed, open), true},
			"refused by the first":     {start(nil, open), false},
			"refused by the second":    {start(listed, closed), false},
		} {
			transport := server.Client().Transport.(*http.Transport).Clone()
			transport.Proxy = http.ProxyURL(c.proxy)
			transport.DisableKeepAlives = true
			resp, err := (&http.Client{Transport: transport}).Get(server.URL)
			if err == nil {
				resp.Body.Close()
			}
			if (err == nil && resp.StatusCode == http.StatusTeapot) != c.reaches {
				t.Errorf("%s, %s: %v, %v", server.URL, name, resp, err)
			}
		}
	}
}
