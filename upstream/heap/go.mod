module kuorum/upstream/heap

go 1.27.0
