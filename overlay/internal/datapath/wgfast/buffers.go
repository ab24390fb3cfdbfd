package wgfast

const pageSize = 4096

// cacheOffset staggers the starts of buffers within a page, by the size of a full packet. Buffers that start at
// the same page offset evict each other from the CPU caches.
const cacheOffset = 1536

// buffers returns n buffers of the given size. The buffers share one allocation, of which only the used pages
// become resident.
func buffers(n, size int) [][]byte {
	// The stride is the smallest distance of at least size bytes that is a whole number of pages plus cacheOffset.
	stride := (size-cacheOffset+pageSize-1)&^(pageSize-1) + cacheOffset
	all := make([]byte, n*stride)
	releasePages(all)
	out := make([][]byte, n)
	for i := range out {
		out[i] = all[i*stride:][:size:size]
	}
	return out
}
