{{- $fullname := include "kvorum.fullname" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $fullname }}
  labels:
    {{- include "kvorum.selector" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  # Members must resolve each other's names before they are ready, because they become ready only as a cluster.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kvorum.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}-client
  labels: {{- include "kvorum.selector" . | nindent 4 }}
spec:
  selector: {{- include "kvorum.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
