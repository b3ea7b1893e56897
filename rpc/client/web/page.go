package web

import (
	"bytes"
	"crypto/rand"
	"embed"
	"fmt"
	"io/fs"
	"net/http"

	"github.com/klauspost/compress/gzhttp"
)

//go:embed all:page
var embedded embed.FS

const (
	indexFile = "index.html"

	denyAll = "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
	// pagePolicy has a nonce for the style elements of xterm.js. Trusted Types forbid each conversion of a string into HTML.
	pagePolicy = denyAll + "; script-src 'self'; worker-src 'none'; style-src 'self' 'nonce-%s'; img-src 'self'; connect-src 'self'" +
		"; require-trusted-types-for 'script'; trusted-types 'none'"
)

// EmbeddedPage returns the files of the page, and reports whether the program was built with them.
func EmbeddedPage() (fs.FS, bool) {
	page, _ := fs.Sub(embedded, "page/dist") // the path is valid
	_, err := fs.Stat(page, indexFile)
	return page, err == nil
}

// pageHandler serves the files of the page. They need no login, because they contain nothing of the cluster.
func pageHandler(page fs.FS) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", http.FileServerFS(page))
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) {
		index, err := fs.ReadFile(page, indexFile)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}

		nonce := rand.Text()
		w.Header().Set("Content-Security-Policy", fmt.Sprintf(pagePolicy, nonce))
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		index = bytes.ReplaceAll(index, []byte("{{nonce}}"), []byte(nonce))
		_, _ = w.Write(index) // fails only if the browser has left
	})
	return gzhttp.GzipHandler(mux)
}
