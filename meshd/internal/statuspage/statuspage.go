// Package statuspage is the read-only web page of a gateway: the files in assets, and the JSON that their script polls.
//
// The page shows what meshd status, meshd matrix and the event stream of the control socket show, and has no other
// source. Its cost is bounded for any number of viewers and any size of the mesh: viewers share one status, a view has
// at most maxGateways gateways, and requests to peers are rate-limited and made only while a page is open.
//
// A view is the JSON answer to one poll. A peer is another gateway of the mesh, and is a member unless it has left or
// was revoked. The matrix shows the path between each pair of gateways. Each gateway knows only its own row, that is,
// its paths to the other gateways, so the page asks each peer for that peer's row.
package statuspage

import (
	"context"
	"embed"
	"encoding/json"
	"net/http"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

//go:embed assets
var assets embed.FS

// files are the assets by URL. The types are fixed here, because package mime would take them from the host.
var files = map[string]struct{ name, contentType string }{
	"/":         {"index.html", "text/html; charset=utf-8"},
	"/page.css": {"page.css", "text/css; charset=utf-8"},
	"/page.js":  {"page.js", "text/javascript; charset=utf-8"},
	"/icon.svg": {"icon.svg", "image/svg+xml"},
}

// Mesh is the part of core.Mesh that the page reads.
type Mesh interface {
	Status() core.Status
	MatrixRow(context.Context, core.GatewayID) (map[core.GatewayID]core.MatrixCell, error)
	Watch(context.Context) <-chan core.Event
}

// Page is the http.Handler of the status page. The history and the peers' rows of the matrix are updated only by Run.
type Page struct {
	mesh    Mesh
	status  func() ctl.Status
	history history
	rows    *rowCache

	mu      sync.Mutex // guards the fields below; held while the status is read, so that viewers share it
	cached  ctl.Status
	expires time.Time
}

// New returns a Page. status returns the same status as the control socket, and must be safe for concurrent use.
func New(mesh Mesh, status func() ctl.Status) *Page {
	return &Page{mesh: mesh, status: status, rows: newRowCache(mesh)}
}

// Run records the history and the events, and fetches the matrix for open pages, until ctx ends.
func (p *Page) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { p.rows.run(ctx) })
	events := p.mesh.Watch(ctx)
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	p.history.sample(p.mesh.Status())
	for {
		select {
		case e, open := <-events:
			if !open { // ctx or the mesh has ended
				return
			}
			p.history.record(e)
		case <-tick.C:
			p.history.sample(p.mesh.Status())
		}
	}
}

// ServeHTTP serves the files, and /view.json with the optional parameters filter (text) and peer (an ID, for the history).
func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/view.json" {
		query := r.URL.Query()
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(p.view(query.Get("filter"), query.Get("peer"))) // fails only if the client is gone
		return
	}
	file, ok := files[r.URL.Path]
	if !ok {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", file.contentType)
	http.ServeFileFS(w, r, assets, "assets/"+file.name)
}

// refreshInterval is how often the page polls. A status costs CPU time for each peer, so the interval grows with
// their number: 2 s in a small mesh, 22 s with 1,000 peers.
func refreshInterval(peers int) time.Duration {
	return 2*time.Second + time.Duration(peers)*20*time.Millisecond
}

// recentStatus returns a status that is at most half a refresh interval old. The caller must not change it.
func (p *Page) recentStatus() ctl.Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !time.Now().Before(p.expires) {
		p.cached = p.status()
		p.expires = time.Now().Add(refreshInterval(len(p.cached.Peers)) / 2)
	}
	return p.cached
}
