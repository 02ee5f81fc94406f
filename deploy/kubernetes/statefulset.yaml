apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pykvd
  labels:
    app.kubernetes.io/name: pykvd
spec:
  serviceName: pykvd-peers
  # Scale to an odd number; down only after `pykvctl member leave` in the pods that go.
  # From fewer than three: set --bootstrap-expect=1 before the first start.
  replicas: 3
  # The first members wait for each other, so none may wait for the one before it to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: pykvd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pykvd
    spec:
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 2379
        runAsGroup: 2379
        # Gives the volume to the user of the image.
        fsGroup: 2379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: pykvd
      containers:
        - name: pykvd
          image: pykvd
          command:
            - pykvd
          # The same for all members and for ever: what is about the start is ignored once there is data.
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/pykvd/default.etcd
            - --join=pykvd-0.$(PEERS),pykvd-1.$(PEERS),pykvd-2.$(PEERS)
            - --bootstrap-expect=3
            - --listen-client-urls=$(SCHEME)://0.0.0.0:2379
            - --advertise-client-urls=$(SCHEME)://$(POD_NAME).$(PEERS):2379
            - --listen-peer-urls=$(SCHEME)://0.0.0.0:2380
            - --initial-advertise-peer-urls=$(SCHEME)://$(POD_NAME).$(PEERS):2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            # Pods that are added in pairs get their votes together.
            - --max-learners=2
            # Members whose pods are gone are removed after this time.
            - --remove-dead-after=10m
            - --min-members=3
            - --auto-compaction-retention=1h
            # Overrides that hour near the quota: old history goes, and writes continue.
            - --early-compaction
            # 2 GiB. Change the memory limit and the volume's size with it.
            - --quota-backend-bytes=2147483648
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: PEERS
              value: pykvd-peers.$(POD_NAMESPACE).svc
            - name: SCHEME
              value: http
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # A member without data waits for the others, for as long as it takes: here a day.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready is who has a vote and reaches the leader: a rolling update waits for that.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            # Five times the quota: the index of small keys takes twice the store's size, and a
            # member that installs a snapshot has two. Raise the request to what yours use.
            limits:
              memory: 10Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /var/lib/pykvd
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            # Four times --quota-backend-bytes (2 GiB): the log and a copy during defragmentation.
            storage: 8Gi
