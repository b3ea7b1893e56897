package web

import (
	"crypto/subtle"
	"net/http"
	"strings"
)

// requireHost rejects requests for another name, and keeps other origins from embedding any response.
func requireHost(address string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", denyAll)
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")

		// With DNS rebinding, the page of another site reaches this port, but under that site's name.
		if r.Host != address {
			http.Error(w, "The console is only available at http://"+address, http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// requireOrigin rejects the requests of other pages. Browsers send Origin with each POST and each WebSocket.
func requireOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Origin") != "http://"+r.Host {
			http.Error(w, "The request is not from the page of the console.", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// requireToken rejects requests without the token of the login. Other local users can set any Origin.
func requireToken(token string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isSecret(tokenOf(r), token) {
			http.Error(w, "The browser is not logged in.", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// tokenOf returns the token of a request. A page can't set headers on a WebSocket, so there the token is the second subprotocol.
func tokenOf(r *http.Request) string {
	if token, ok := strings.CutPrefix(r.Header.Get("Sec-WebSocket-Protocol"), execProtocol+","); ok {
		return strings.TrimSpace(token)
	}
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// isSecret reports whether given equals secret, in a time that does not reveal how much of it matches.
func isSecret(given, secret string) bool {
	return subtle.ConstantTimeCompare([]byte(given), []byte(secret)) == 1
}
