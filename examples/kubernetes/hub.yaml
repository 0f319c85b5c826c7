# A hub. Its volume keeps the queue, the results and the audit log. See README.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: roleml-hub
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: roleml-hub
spec:
  # A second process with the same invitation exits, so a rolling update would never finish.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: roleml, app.kubernetes.io/component: hub}
  template:
    metadata:
      labels: {app.kubernetes.io/name: roleml, app.kubernetes.io/component: hub}
    spec:
      automountServiceAccountToken: false  # the code of a signed run could read it
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # otherwise, each start opens private files to the group
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: hub
          image: registry.example.org/roleml  # replace it with your build of the Dockerfile
          args:
            - hub
            - /etc/roleml/hub.yaml
            - --folder=/home/roleml/hub
            - --ready-file=/tmp/ready
          workingDir: /home/roleml
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 500m, memory: 1Gi}  # for small models; see docs/deploy/hub.md
          # The process renews the file every 2 s while the broker is connected.
          readinessProbe:
            exec:
              command: [sh, -c, "find /tmp/ready -newermt '20 seconds ago' | grep -q ."]
            periodSeconds: 5
            timeoutSeconds: 5
          # Only an old file means a frozen process. Without a broker there is no file, and a restart would not help.
          livenessProbe:
            exec:
              command: [sh, -c, "! find /tmp/ready ! -newermt '60 seconds ago' 2>/dev/null | grep -q ."]
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          volumeMounts:
            - {name: invitation, mountPath: /etc/roleml, readOnly: true}  # with a subPath, changes would not arrive
            - {name: state, mountPath: /home/roleml}
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}  # for the batches of a loader's workers
      volumes:
        - name: invitation
          secret:
            secretName: roleml-hub
            defaultMode: 0440
        - name: state
          persistentVolumeClaim: {claimName: roleml-hub}
        - name: tmp
          emptyDir: {}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 2Gi}
