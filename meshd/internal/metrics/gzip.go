package metrics

import (
	"compress/gzip"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// compressed compresses the responses of next with gzip's fastest level, if the client accepts gzip. The compression of
// promhttp has a fixed level, which is slow for the lines of a thousand peers.
func compressed(next http.Handler) http.Handler {
	writers := sync.Pool{New: func() any {
		z, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
		return z
	}}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		accepted := strings.Split(strings.ReplaceAll(r.Header.Get("Accept-Encoding"), " ", ""), ",")
		if !slices.Contains(accepted, "gzip") {
			next.ServeHTTP(w, r)
			return
		}
		z := writers.Get().(*gzip.Writer)
		defer writers.Put(z)
		z.Reset(w)
		next.ServeHTTP(gzipResponse{w, z}, r)
		_ = z.Close() // fails only if the client is gone
	})
}

// gzipResponse compresses the body of a response. It sets Content-Encoding at each call, because promhttp deletes that
// header before it writes an error.
type gzipResponse struct {
	http.ResponseWriter
	z *gzip.Writer
}

func (g gzipResponse) WriteHeader(code int) {
	g.Header().Set("Content-Encoding", "gzip")
	g.ResponseWriter.WriteHeader(code)
}

func (g gzipResponse) Write(b []byte) (int, error) {
	g.Header().Set("Content-Encoding", "gzip")
	return g.z.Write(b)
}
